package codec

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// How a type gets its shape. choice.go continues for types with marshalers, and fields.go for structs.

// shapeOf returns the shape of any type in a cache that lists no types. Whether its values can be encoded is a
// question for check.
func shapeOf(t reflect.Type, in view) *shape { return noTypes.shapeOf(t, in) }

func (ts *Types) shapeOf(t reflect.Type, in view) *shape {
	known, ok := ts.shapes[in].Load(t)
	if !ok {
		root := ts.plan(t, in)
		root.code = codeOf(t)
		known, _ = ts.shapes[in].LoadOrStore(t, root)
		if ts == noTypes && in == travelling && root.code != "" {
			shapesByCode.Store(root.code, known)
		}
	}
	return known.(*shape)
}

// plan returns a new graph of shapes. What depends on all parts of a type is decided when the graph is complete.
func (ts *Types) plan(t reflect.Type, in view) *shape {
	p := &planner{types: ts, known: make(map[viewedType]*shape)}
	root := p.shape(t, in)
	for _, s := range p.all {
		s.derives = s.hasUnmarshaler && dropsField(s)
	}
	for _, c := range p.choices {
		p.choose(c)
	}
	p.withLookups()
	for _, s := range p.all {
		s.finish()
	}
	markLookupHolders(p.all)
	return root
}

// A planner holds the shapes of one graph. Those of recursive types are in it before they are complete.
type planner struct {
	types   *Types
	known   map[viewedType]*shape
	all     []*shape // a type with marshalers has several
	choices []choice
}

type viewedType struct {
	t    reflect.Type
	view view
}

func (p *planner) newShape(t reflect.Type, in view) *shape {
	s := &shape{t: t, view: in}
	p.all = append(p.all, s)
	return s
}

func (p *planner) shape(t reflect.Type, in view) *shape {
	if s := p.known[viewedType{t, in}]; s != nil {
		return s
	}
	s := p.newShape(t, in)
	p.known[viewedType{t, in}] = s
	switch {
	case in.isOurs() && p.types.functionsOf(t) != nil:
		p.withPair(s, p.types.functionsOf(t))
	case t == timeType, (in.isOurs() || in == whole) && isTime(t):
		s.kind = timeKind
	case t == rawMessageType: // its marshalers would compact it, and turn nil into null
		s.kind = bytesKind
	case t == locationType:
		s.kind = locationKind
	case in != inMessage && isMessage(t):
		s.kind, s.recursive = messageKind, isRecursive(t)
		s.elem = p.shape(t, inMessage)
	case in == asJSON && fallbackPairOf(t) != nil:
		p.withPair(s, fallbackPairOf(t))
	case in.isOurs() && hasPair(t):
		p.withMarshalers(s)
	default:
		p.byKind(s)
	}
	return s
}

func (p *planner) withPair(s *shape, by *pair) *shape {
	s.kind, s.pair, s.hasPair, s.locked = pairKind, by, true, containsLock(s.t)
	s.elem = p.shape(s.t, opaque)
	return s
}

// byKind completes the shape of a type that is encoded without its methods.
func (p *planner) byKind(s *shape) {
	t := s.t
	s.hasUnmarshaler = s.view == travelling && unmarshalsJSON.isOf(t) && !unmarshalsJSON.isPromotedTo(t) && fallbackPairOf(t) == nil
	switch t.Kind() {
	case reflect.Bool:
		s.kind = boolKind
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		s.kind = intKind
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64, reflect.Uintptr:
		s.kind = uintKind
	case reflect.Float32, reflect.Float64:
		s.kind = floatKind
	case reflect.Complex64, reflect.Complex128:
		s.kind = complexKind
	case reflect.String:
		s.kind = stringKind
	case reflect.Array:
		p.withElem(s, arrayKind)
		if p.isByte(t.Elem(), s.view) && t.Len() > 0 {
			s.kind, s.elem = byteArrayKind, nil
		}
	case reflect.Slice:
		p.withElem(s, sliceKind)
		if p.isByte(t.Elem(), s.view) {
			s.kind, s.elem = bytesKind, nil
		}
	case reflect.Pointer:
		p.withElem(s, pointerKind)
	case reflect.Map:
		p.withElem(s, mapKind)
		p.withKey(s)
	case reflect.Struct:
		s.kind = structKind
		p.withFields(s)
		slices.SortFunc(s.fields, func(a, b field) int { return strings.Compare(a.name, b.name) })
	case reflect.Interface:
		p.withMembers(s)
	default:
		s.fault = &fault{is: "is a " + t.Kind().String()}
	}
}

func (p *planner) withElem(s *shape, k kind) {
	s.kind = k // first, because the element may refer to s
	s.elem = p.shape(s.t.Elem(), s.view)
	s.shareable = k == mapKind || k != arrayKind && s.elem.kind >= arrayKind
}

func (p *planner) withKey(s *shape) {
	key := s.t.Key()
	s.entries = reflect.SliceOf(reflect.StructOf([]reflect.StructField{{Name: "Key", Type: key}, {Name: "Elem", Type: s.t.Elem()}}))
	switch {
	case !s.view.isOurs():
		s.key = p.shape(key, s.view)
	case textPair.isOf(key) && !p.isKey(key, false): // although it is promoted: encoding/json accepts such keys
		s.key = p.withPair(p.newShape(key, asKey), textPair)
	default:
		s.key = p.shape(key, asKey)
		if !p.isKey(key, true) {
			s.fault = &fault{is: fmt.Sprintf("has keys of type %v", key)}
		}
	}
}

// withMembers completes the shape of an interface.
func (p *planner) withMembers(s *shape) {
	s.kind, s.types = interfaceKind, noTypes
	if !s.view.isOurs() {
		return
	}
	s.types = p.types
	for _, listed := range p.types.listed {
		if listed.t.Kind() != reflect.Interface && listed.t.Implements(s.t) && (s.view != asKey || p.isKey(listed.t, true)) {
			s.members = append(s.members, member{listed.code(), p.shape(listed.t, s.view)})
		}
	}
	if s.t.NumMethod() > 0 && len(s.members) == 0 {
		s.fault = &fault{is: "is an interface with methods", fix: "list the types that it holds with TypeOf in Options.Types"}
	}
}

// isByte reports whether the elements of a slice or an array can be copied at once.
func (p *planner) isByte(t reflect.Type, in view) bool {
	if in.isOurs() {
		return t.Kind() == reflect.Uint8 && p.types.functionsOf(t) == nil && !isEnum(t)
	}
	return t.Kind() == reflect.Uint8 && fallbackPairOf(t) == nil
}

// isKey reports whether the keys of a map are found again after they are decoded. Pointers are not. unexported says
// whether the keys may have unexported fields.
func (p *planner) isKey(t reflect.Type, unexported bool) bool {
	return isTime(t) || p.types.functionsOf(t) != nil || hasPair(t) || p.hasKeyParts(t, unexported)
}

// hasKeyParts is isKey for a type that is encoded without its methods.
func (p *planner) hasKeyParts(t reflect.Type, unexported bool) bool {
	switch t.Kind() {
	case reflect.Array:
		return p.isKey(t.Elem(), unexported)
	case reflect.Struct:
		return !hasField(t, func(f reflect.StructField) bool {
			fate := fateOf(t, f)
			isEncoded := fate == travels || fate == private && unexported
			return f.Name != "_" && !(isEncoded && p.isKey(f.Type, unexported))
		})
	case reflect.Interface:
		return t.NumMethod() == 0 || unexported && slices.ContainsFunc(p.types.listed, func(listed Type) bool { return listed.t.Implements(t) })
	default:
		return isScalar(t)
	}
}
