package codec

import (
	"cmp"
	"reflect"
)

// A Part is a [Codec] for a type that is known only at run time, such as that of a field of an error.
type Part struct {
	shape   *shape
	name    string
	dropped []string
}

// NewPart is [New] for a type t.
func NewPart(t reflect.Type) (Part, error) { return noTypes.NewPart(t, "") }

// NewPart is [NewWith] for a type t. All paths begin with name, unless that is "".
func (ts *Types) NewPart(t reflect.Type, name string) (Part, error) {
	s := ts.shapeOf(t, travelling)
	found := check(s, name)
	if found.err != nil {
		return Part{}, found.err
	}
	return Part{s, cmp.Or(name, nameOf(t)), found.dropped}, nil
}

// Dropped returns the paths of the fields that arrive as zero, although they are not tagged `peercache:"-"`.
func (p Part) Dropped() []string { return p.dropped }

// Fingerprint is [Codec.Fingerprint].
func (p Part) Fingerprint() uint64 { return fingerprint(p.shape) }

// Encode is [Codec.Encode] for an addressable v.
func (p Part) Encode(v reflect.Value, limit int, r *Report) ([]byte, error) {
	e := encoder{audit: audit{root: p.name}}
	if err := e.whole(p.shape, v, limit, r); err != nil {
		return nil, err
	}
	return e.buf, nil
}

// Decode is [Codec.Decode] for an addressable v.
func (p Part) Decode(data string, v reflect.Value) error { return new(decoder).whole(p.shape, data, v) }
