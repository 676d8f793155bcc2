package codec

import (
	"reflect"
	"slices"
)

// A Loss is a part of a value that does not arrive as it was.
type Loss struct {
	Kind  LossKind
	Path  string       // such as Order.Meta["id"]
	Field string       // Path without the keys of maps, which is equal for many values
	Type  reflect.Type // of the value in an interface, or of the nearest value with marshalers
}

// A LossKind says what happens to the part.
type LossKind uint8

// The kinds of losses. The first three are always found, and the others by a comparison.
const (
	TypeLost   LossKind = iota // a value in an interface arrives with another type
	EntryLost                  // an entry of a map is left out, because the type of its key is lost
	ZoneInKey                  // the key of a map has a time whose zone arrives as another pointer, so that look-ups miss it
	Changed                    // marshalers, or a codec of the user's, change it
	Equivalent                 // the same, but the Equal or Cmp method of its type finds no difference
	Converted                  // the functions of a Type change it, which their author may intend
	NotDerived                 // it is not encoded, and UnmarshalJSON does not restore it
)

// A Report asks Encode for the losses of a value.
//
// A value is also compared without Compare wherever the encoder has to decide on the fallback (choice.go). In a struct with a
// lock, only exported fields without pointers, maps and interfaces are compared. The cache logs the harmless kinds, Equivalent
// and Converted, at level Info. Equivalent applies only to unexported fields.
type Report struct {
	Compare bool   // also find those that need a comparison with the decoded value
	Losses  []Loss // the result
}

// maxLosses bounds the losses of one value (arbitrary).
const maxLosses = 32

// An audit collects the losses of one value, while it is encoded or compared.
type audit struct {
	root    string // the name of the whole value
	path    path   // to the current part
	losses  []Loss // without repetitions
	changes int    // counts the losses, apart from those that are Equivalent, Converted or ZoneInKey
}

// note adds a loss of the current part.
func (a *audit) note(kind LossKind, t reflect.Type) {
	if kind != Equivalent && kind != Converted && kind != ZoneInKey { // changes decide on the encoding: see preferred
		a.changes++
	}
	if len(a.losses) < maxLosses {
		a.add(Loss{kind, a.path.format(a.root, true), a.path.format(a.root, false), t})
	}
}

func (a *audit) add(loss Loss) {
	if !slices.ContainsFunc(a.losses, func(l Loss) bool { return l.Kind == loss.Kind && l.Field == loss.Field && l.Type == loss.Type }) {
		a.losses = append(a.losses, loss)
	}
}
