package codec

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// The tests have hundreds of types, and each Codec[V] takes a tenth of a second to compile. So most helpers use
// a Part, which has the same encoder and decoder, and are generic only to keep the types of their arguments.

const limit = 16 << 20

func codecOf[V any](tb testing.TB) *Codec[V] {
	tb.Helper()
	c, err := New[V]()
	if err != nil {
		tb.Fatal(err)
	}
	return c
}

func partOf(tb testing.TB, t reflect.Type) Part {
	tb.Helper()
	p, err := NewPart(t)
	if err != nil {
		tb.Fatal(err)
	}
	return p
}

func encode[V any](tb testing.TB, v V) (string, error) {
	tb.Helper()
	return encodeAt(tb, &v)
}

// encodeAt encodes the value that a pointer points to.
func encodeAt(tb testing.TB, pointer any) (string, error) {
	tb.Helper()
	v := reflect.ValueOf(pointer).Elem()
	data, err := partOf(tb, v.Type()).Encode(v, limit, nil)
	return string(data), err
}

// decodeAt decodes data into the value that a pointer points to.
func decodeAt(tb testing.TB, data string, pointer any) error {
	tb.Helper()
	v := reflect.ValueOf(pointer).Elem()
	return partOf(tb, v.Type()).Decode(data, v)
}

// travel returns a value as it arrives.
func travel[V any](t *testing.T, v V) (got V) {
	t.Helper()
	travelAt(t, &v, &got)
	return got
}

func travelAt(t *testing.T, from, to any) {
	t.Helper()
	data, err := encodeAt(t, from)
	if err == nil {
		err = decodeAt(t, data, to)
	}
	if err != nil {
		t.Errorf("%v: %v", reflect.TypeOf(from).Elem(), err)
	}
}

func arrivesAs[V any](t *testing.T, v, want V) {
	t.Helper()
	eachArrivesAs(t, []V{v}, []V{want})
}

func survives[V any](t *testing.T, values ...V) {
	t.Helper()
	eachArrivesAs(t, values, values)
}

// eachArrivesAs takes two slices of one type.
func eachArrivesAs(t *testing.T, values, wanted any) {
	t.Helper()
	for i := range reflect.ValueOf(values).Len() {
		v, want := reflect.ValueOf(values).Index(i), reflect.ValueOf(wanted).Index(i)
		got := reflect.New(v.Type())
		travelAt(t, v.Addr().Interface(), got.Interface())
		if !reflect.DeepEqual(got.Elem().Interface(), want.Interface()) {
			t.Errorf("got %#v, want %#v", got.Elem(), want)
		}
	}
}

func refuses[V any](t *testing.T, want string) {
	t.Helper()
	refusesType(t, reflect.TypeFor[V](), want)
}

func refusesType(t *testing.T, typ reflect.Type, want string) {
	t.Helper()
	if _, err := NewPart(typ); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("%v: error %v, want %q", typ, err, want)
	}
}

func compares[V any](t *testing.T, want bool, a, b V) {
	t.Helper()
	comparesAt(t, want, &a, &b)
}

func comparesAt(t *testing.T, want bool, a, b any) {
	t.Helper()
	x, y := reflect.ValueOf(a).Elem(), reflect.ValueOf(b).Elem()
	if s := partOf(t, x.Type()).shape; equal(s, x, y) != want || equal(s, y, x) != want {
		t.Errorf("two values of type %v: Equal is not %t in both orders", x.Type(), want)
	}
}

func equalsArrived[V any](t *testing.T, v V) {
	t.Helper()
	compares(t, true, v, travel(t, v))
}

func shapeFor[V any](t *testing.T) *shape {
	t.Helper()
	return partOf(t, reflect.TypeFor[V]()).shape
}

func fingerprintOf[V any](t *testing.T) uint64 {
	t.Helper()
	return partOf(t, reflect.TypeFor[V]()).Fingerprint()
}

// loses checks the losses of the value that a pointer points to. Each is written as its kind, path and type.
func loses(t *testing.T, pointer any, want ...string) {
	t.Helper()
	v, report := reflect.ValueOf(pointer).Elem(), Report{Compare: true}
	if _, err := partOf(t, v.Type()).Encode(v, limit, &report); err != nil {
		t.Errorf("%v: %v", v.Type(), err)
	}
	if got := texts(report.Losses); !slices.Equal(got, want) {
		t.Errorf("%v loses %q, want %q", v.Type(), got, want)
	}
}

func texts(losses []Loss) (all []string) {
	kinds := map[LossKind]string{TypeLost: "type", EntryLost: "entry", Changed: "changed", Equivalent: "equivalent", NotDerived: "underived"}
	for _, l := range losses {
		all = append(all, fmt.Sprint(kinds[l.Kind], " ", l.Path, " ", l.Type))
	}
	return all
}

// fails checks that the value that a pointer points to cannot be encoded.
func fails(t *testing.T, pointer any, want string) {
	t.Helper()
	if _, err := encodeAt(t, pointer); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("%T: error %v, want %q", pointer, err, want)
	}
}
