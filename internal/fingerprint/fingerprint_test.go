package fingerprint

import (
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"math/rand"
	"net/netip"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/quick"
	"time"

	"google.golang.org/protobuf/protoadapt"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/timestamppb"
	"pgregory.net/rapid"
)

//nolint:unused // the fields are there to be lost
type (
	plain1 struct {
		Name string
		Age  int `json:"age,omitempty"`
	}
	plain2 struct {
		Years int    `json:"age,omitempty"`
		Label string `json:"Name"`
	}
	secret    struct{ Name, prefs string }
	withMutex struct {
		sync.Mutex
		rw   sync.RWMutex
		Name string
		_    [0]func()
		skip func() `json:"-"`
		Skip func() `json:"-"`
	}
	base     struct{ ID int }
	promotes struct {
		base
		Name string
	}
	flat struct {
		Name string
		ID   int
	}
	pointsToBase struct{ *base }
	hides        struct {
		base
		ID string
	}
	tree struct {
		Name     string
		Children []*tree
	}
	forest struct {
		Name     string
		Children []*struct {
			Name     string
			Children []*forest
		}
	}
	page[T any] struct{ Items []T }
	pointerOwn  struct{ hidden int }
	halfOwn     struct{ hidden int }
	meeting     struct {
		time.Time
		Name string
	}
	date struct {
		time.Time
		mu sync.Mutex
	}
	endpoint struct {
		netip.Addr
		port int
	}
	pair struct{ a, b int }
)

func (p *pointerOwn) MarshalJSON() ([]byte, error)    { return json.Marshal(p.hidden) }
func (p *pointerOwn) UnmarshalJSON(data []byte) error { return json.Unmarshal(data, &p.hidden) }
func (p pair) MarshalText() ([]byte, error)           { return fmt.Appendf(nil, "%d %d", p.a, p.b), nil }

func (p *pair) UnmarshalText(data []byte) error {
	_, err := fmt.Sscan(string(data), &p.a, &p.b)
	return err
}
func (halfOwn) MarshalJSON() ([]byte, error) { return []byte("1"), nil }

func TestTypesThatJSONDamages(t *testing.T) {
	for _, c := range []struct {
		v    any
		want string // in the error; "" is none
	}{
		{0, ""},
		{"", ""},
		{[]any{}, ""},
		{map[string]any{}, ""},
		{plain1{}, ""},
		{&plain1{}, ""},
		{new(*plain1), ""},
		{withMutex{}, ""},
		{promotes{}, ""},
		{tree{}, ""},
		{page[plain1]{}, ""},
		{pointerOwn{}, ""},
		{[3]pointerOwn{}, ""},
		{time.Time{}, ""},
		{big.Int{}, ""},
		{&big.Int{}, ""},
		{netip.Addr{}, ""},
		{json.RawMessage{}, ""},
		{sql.NullString{}, ""},
		{sql.Null[time.Time]{}, ""},
		{&date{}, ""},
		{pair{}, ""},
		{lenient[int]{}, ""},
		{map[pair]pair{}, ""},
		{map[netip.Addr]int{}, ""},
		{map[int8]int{}, ""},
		{struct{ A *timestamppb.Timestamp }{}, ""},
		{struct{ E any }{}, ""},

		{secret{}, "secret.prefs is unexported, and JSON would lose it: export it, tag it `json:\"-\"`, "},
		{&secret{}, "secret.prefs is unexported"},
		{map[string][]secret{}, "secret.prefs is unexported"},
		{struct{ S *secret }{}, "struct.S.prefs is unexported"},
		{page[secret]{}, ".Items.prefs is unexported"},
		{url.URL{}, "URL.User.username is unexported"},
		{struct{ N atomic.Int64 }{}, "struct.N.v is unexported"},
		{map[string]big.Int{}, ".neg is unexported"}, // only map[string]*big.Int has the marshaler
		{pointsToBase{}, "pointsToBase.base is unexported"},
		{hides{}, "hides.base.ID has the same name in JSON as hides.ID"},
		{halfOwn{}, "halfOwn.hidden is unexported"},
		{meeting{}, "meeting has the marshaler of an embedded type"},
		{endpoint{}, "endpoint has the marshaler of an embedded type"},
		{nestedMeeting{}, "nestedMeeting has the marshaler of an embedded type"},
		{embedsLenient{}, "embedsLenient has the marshaler of an embedded type"},
		{func() {}, "func() is a func"},
		{struct{ C chan int }{}, "struct.C is a chan"},
		{struct{ C []complex128 }{}, "struct.C is a complex128"},
		{struct{ E error }{}, "struct.E is an interface with methods"},
		{map[float64]int{}, "has keys of type float64"},
		{map[plain1]int{}, "has keys of type fingerprint.plain1"},
	} {
		_, err := JSON(reflect.TypeOf(c.v))
		if (err != nil) != (c.want != "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%T: error %v, want %q", c.v, err, c.want)
		}
	}
}

type (
	nestedMeeting  struct{ meeting }
	lenient[T any] struct{ A, B T } // has an unmarshaler only
	embedsLenient  struct {
		lenient[int]
		C int
	}
)

func (*lenient[T]) UnmarshalJSON([]byte) error { return nil }

func fingerprintOf[V any](t *testing.T) uint64 {
	t.Helper()
	if zero, ok := any(*new(V)).(protoadapt.MessageV2); ok {
		return Proto(zero)
	}
	f, err := JSON(reflect.TypeFor[V]())
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func TestFingerprintFollowsEncoding(t *testing.T) {
	same := func(a, b uint64) bool { return a == b }
	for i, ok := range []bool{
		same(fingerprintOf[plain1](t), fingerprintOf[plain2](t)),
		same(fingerprintOf[promotes](t), fingerprintOf[flat](t)),
		same(fingerprintOf[tree](t), fingerprintOf[forest](t)),
	} {
		if !ok {
			t.Errorf("pair %d: the fingerprints differ", i)
		}
	}
	seen := make(map[uint64]string)
	for name, f := range map[string]uint64{
		"string": fingerprintOf[string](t), "int": fingerprintOf[int](t), "plain1": fingerprintOf[plain1](t), "base": fingerprintOf[base](t),
		"[]base": fingerprintOf[[]base](t), "*base": fingerprintOf[*base](t), "flat": fingerprintOf[flat](t), "tree": fingerprintOf[tree](t),
		"time": fingerprintOf[time.Time](t), "big": fingerprintOf[big.Int](t), "age": fingerprintOf[struct {
			Name string
			Age  int `json:"age"`
		}](t),
		"duration": fingerprintOf[*durationpb.Duration](t), "struct": fingerprintOf[*structpb.Struct](t), "value": fingerprintOf[*structpb.Value](t),
		"[2]int": fingerprintOf[[2]int](t), "[3]int": fingerprintOf[[3]int](t), "any": fingerprintOf[any](t),
	} {
		if other, known := seen[f]; known {
			t.Errorf("%s and %s have the same fingerprint", name, other)
		}
		seen[f] = name
	}
}

// drawType draws a type that JSON keeps. Few names and kinds make it likely that two types are alike.
func drawType(t *rapid.T, depth int) reflect.Type {
	kinds := []reflect.Type{reflect.TypeFor[int](), reflect.TypeFor[string](), reflect.TypeFor[[]byte](), reflect.TypeFor[time.Duration]()}
	n := rapid.IntRange(0, len(kinds)+3).Draw(t, "kind")
	switch {
	case n < len(kinds):
		return kinds[n]
	case depth == 0:
		return kinds[0]
	case n == len(kinds):
		return reflect.PointerTo(drawType(t, depth-1))
	case n == len(kinds)+1:
		return reflect.MapOf(reflect.TypeFor[string](), drawType(t, depth-1))
	}
	var fields []reflect.StructField
	for _, name := range rapid.SliceOfNDistinct(rapid.SampledFrom([]string{"A", "B", "C"}), 1, 2, rapid.ID).Draw(t, "names") {
		tag := rapid.SampledFrom([]string{"", `json:",omitempty"`}).Draw(t, "tag")
		fields = append(fields, reflect.StructField{Name: name, Tag: reflect.StructTag(tag), Type: drawType(t, depth-1)})
	}
	return reflect.StructOf(fields)
}

// renamed returns a type with the same encoding, whose fields have other names and the reverse order.
func renamed(t reflect.Type) reflect.Type {
	switch t.Kind() {
	case reflect.Pointer:
		return reflect.PointerTo(renamed(t.Elem()))
	case reflect.Map:
		return reflect.MapOf(t.Key(), renamed(t.Elem()))
	case reflect.Struct:
		var fields []reflect.StructField
		for f := range t.Fields() {
			_, options, _ := strings.Cut(f.Tag.Get("json"), ",")
			if options != "" {
				options = "," + options
			}
			fields = append(fields, reflect.StructField{
				Name: "Renamed" + f.Name, Tag: reflect.StructTag(fmt.Sprintf(`json:"%s%s"`, f.Name, options)), Type: renamed(f.Type),
			})
		}
		slices.Reverse(fields)
		return reflect.StructOf(fields)
	default:
		return t
	}
}

func TestTypesWithEqualFingerprintsDecodeEachOther(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		fingerprint := func(of reflect.Type) uint64 {
			f, err := JSON(of)
			if err != nil {
				t.Fatal(err)
			}
			return f
		}
		a, b := drawType(t, 3), drawType(t, 3)
		if rapid.Bool().Draw(t, "alike") {
			if b = renamed(a); fingerprint(a) != fingerprint(b) {
				t.Fatalf("%v and %v have different fingerprints", a, b)
			}
		}
		if fingerprint(a) != fingerprint(b) {
			return
		}
		v, _ := quick.Value(a, rand.New(rand.NewSource(rapid.Int64().Draw(t, "seed"))))
		sent, err := json.Marshal(v.Interface())
		if err != nil {
			t.Fatal(err)
		}
		// JSON changes some values even within one type: a pointer to a nil pointer
		// becomes nil. So b has to decode what a itself decodes.
		if got, want := decodeAs(t, b, sent), decodeAs(t, a, sent); !reflect.DeepEqual(got, want) {
			t.Fatalf("%s is %v as %v, and %v as %v", sent, got, b, want, a)
		}
	})
}

// decodeAs decodes data as typ, and returns the result in a form that does not depend on typ.
func decodeAs(t *rapid.T, typ reflect.Type, data []byte) any {
	value := reflect.New(typ).Interface()
	if err := json.Unmarshal(data, value); err != nil {
		t.Fatalf("%s as %v: %v", data, typ, err)
	}
	var result any
	encoded, err := json.Marshal(value)
	if err := errors.Join(err, json.Unmarshal(encoded, &result)); err != nil {
		t.Fatal(err)
	}
	return result
}
