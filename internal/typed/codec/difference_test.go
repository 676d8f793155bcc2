package codec

import (
	"encoding/json"
	"fmt"
	"math"
	"math/big"
	"net/netip"
	"reflect"
	"regexp"
	"slices"
	"sync"
	"testing"
	"time"
)

// A fraction is reduced by its marshalers.
type fraction struct{ a, b int }

func (f fraction) Equal(g fraction) bool { return f.a*g.b == g.a*f.b }

func (f fraction) MarshalText() ([]byte, error) { return fmt.Append(nil, f.a/f.b), nil }

func (f *fraction) UnmarshalText(text []byte) error {
	f.b = 1
	return json.Unmarshal(text, &f.a)
}

func TestComparisonNamesWhatMarshalersChange(t *testing.T) {
	type row struct {
		Owner option[account]
		Meta  option[map[string]any]
		Rules []*regexp.Regexp
	}
	loses(t, &row{Owner: option[account]{account{"a", true, time.Unix(1, 0)}, true}},
		"changed row.Owner.value.Banned "+reflect.TypeFor[option[account]]().String(),
		"changed row.Owner.value.Since "+reflect.TypeFor[option[account]]().String())
	loses(t, &row{Meta: option[map[string]any]{map[string]any{"id": 1, "name": "a"}, true}},
		`changed row.Meta.value["id"] codec.option[map[string]interface {}]`)
	loses(t, &option[time.Time]{time.Unix(1, 0).In(location(t, "Asia/Tokyo")), true}, "changed option[time.Time].value codec.option[time.Time]")
	loses(t, &[]fraction{{4, 2}, {6, 3}}, "equivalent slice.a codec.fraction", "equivalent slice.b codec.fraction")
	loses(t, &[]fraction{{4, 2}, {5, 2}, {7, 2}}, "equivalent slice.a codec.fraction", "equivalent slice.b codec.fraction",
		"changed slice.a codec.fraction", "changed slice.b codec.fraction")

	var unsampled Report
	if _, err := codecOf[fraction](t).Encode(fraction{5, 2}, limit, &unsampled); err != nil || unsampled.Losses != nil {
		t.Errorf("without a comparison: %v, error %v", unsampled.Losses, err)
	}
}

func TestExactMarshalersRaiseNoAlarm(t *testing.T) {
	zero := big.NewInt(1)
	zero.Sub(zero, zero)
	loses(t, &[]*big.Int{zero, big.NewInt(-1), new(big.Int).Lsh(big.NewInt(1), 99)})
	loses(t, new(netip.MustParseAddr("fe80::1%eth0")))
	loses(t, new(regexp.MustCompile(`^a(b|c)*$`)))
	loses(t, &uuid{1})
	loses(t, setOf(1, 2, 3))
	loses(t, &cached{"a", 7})
	times := []time.Time{time.Now().UTC(), time.Now().In(time.FixedZone("", 3600))}
	now := time.Now()
	if zone, offset := now.Zone(); offset != 0 || zone == "UTC" { // JSON does lose a zone such as London's in winter
		times = append(times, now)
	}
	loses(t, &option[[]time.Time]{times, true})
	loses(t, &maybe[map[float64]float64]{map[float64]float64{math.NaN(): math.NaN()}})
}

func TestDifferencesFollowOnlyWhatTheCopyHas(t *testing.T) {
	type row struct {
		Password string `json:"-"`
		Ignored  string `peercache:"-"`
		Empty    []int
		Self     *row
		shared   map[int]int
	}
	loaded, decoded := &row{"a", "b", []int{}, nil, map[int]int{}}, new(row)
	loaded.Self, decoded.Self = loaded, decoded
	var changing sync.WaitGroup
	changing.Go(func() { loaded.shared[1] = 1 }) // the race detector finds a reader
	defer changing.Wait()
	want := []string{"changed row.Empty *codec.row", "changed row.Password *codec.row", "changed row.shared *codec.row"}
	if got := texts(Differences(&loaded, &decoded)); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestLossesOfOneValueAreBounded(t *testing.T) {
	m := make(map[string]any)
	for i := range 1000 {
		m[fmt.Sprint(1000+i)] = time.Second
	}
	loses(t, &m, `type map["1000"] time.Duration`)
}
