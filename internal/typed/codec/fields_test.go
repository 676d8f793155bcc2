package codec

import (
	"crypto/elliptic"
	"crypto/x509"
	"math/big"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unique"
)

// A token is like that of a library for OAuth.
type token struct {
	Access string
	raw    any
	early  time.Duration
	owner  *int
	scopes map[string][]base
}

func TestUnexportedPlainDataTravels(t *testing.T) {
	survives(t, token{}, token{"a", map[string]any{"id": int64(1)}, time.Second, new(2), map[string][]base{"b": {{3}}}})
	survives(t, halfOwn{1})
	survives(t, map[halfOwn]int{{1}: 2})
	type mixed struct {
		at      time.Time
		amount  *big.Int
		address *base
		id      *uuid
	}
	survives(t, mixed{time.Unix(1, 2).UTC(), big.NewInt(3), &base{4}, &uuid{5}})
	compares(t, false, token{early: 1}, token{early: 2})
	if got := noTypes.Measure(token{raw: text(1000)}, ""); got.Heap < 1000 || got.Payload != 1000 {
		t.Errorf("the size is %+v, want the string in the unexported field", got)
	}
}

func TestUnexportedFieldIsRefusedIfItsCopyMayNotWork(t *testing.T) {
	//nolint:unused // the fields are there to be refused
	type (
		registry struct {
			sync.Mutex
			Names map[string]int
		}
		locked struct {
			mu    sync.RWMutex
			names map[string]int
		}
		handle  struct{ curve *elliptic.CurveParams }
		kinded  struct{ a, kind *halfOwn }
		service struct{ registries []*registry }
		foreign struct{ address uintptr }
	)
	refuses[struct{ H unique.Handle[string] }](t, "struct.H.value is unexported and a pointer whose identity may matter")
	refuses[handle](t, "handle.curve is unexported and a pointer whose identity")
	refuses[kinded](t, "kinded.a is unexported and a pointer whose identity")
	refuses[locked](t, "locked.names is unexported and may be changing")
	refuses[service](t, "service.registries is beneath an unexported field and may be changing")
	refuses[foreign](t, "foreign.address is unexported and an address")
	refuses[*atomic.Value](t, "Value.v is unexported")
	refuses[struct{ Roots *x509.CertPool }](t, "to convert x509.CertPool,") // not one of its unexported types
	refuses[*os.File](t, "File.file")
	refuses[strings.Builder](t, "Builder.addr")
}

func TestSyncMapIsNamedAsLeftOut(t *testing.T) {
	type index struct {
		ByName  sync.Map
		ByID    *sync.Map
		Ignored sync.Map `peercache:"-"`
		Mu      sync.Mutex
	}
	if got, want := codecOf[*index](t).LeftOut(), []string{"index.ByName", "index.ByID"}; !slices.Equal(got, want) {
		t.Errorf("left out %q, want %q", got, want)
	}
}

func TestLocationKeepsItsRules(t *testing.T) {
	survives(t, nil, time.UTC, time.Local)
	type office struct{ zone *time.Location }
	for _, want := range []*time.Location{location(t, "Pacific/Auckland"), location(t, "CET"), time.FixedZone("CET", 3600)} {
		got := travel(t, office{want}).zone
		for _, month := range []time.Month{1, 7} {
			if at := time.Date(2030, month, 1, 0, 0, 0, 0, want); got.String() != want.String() || at.In(got).String() != at.String() {
				t.Errorf("%v in the zone that has arrived, %v, is %v", at, got, at.In(got))
			}
		}
	}
}
