package codec

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// A fault says why the values of a type cannot be encoded.
type fault struct {
	field string // "" if the type as a whole is at fault
	is    string // continues a sentence that begins with the path
	fix   string // beside those that work for every fault
}

// A RefusedError names the first part of a type that cannot be encoded.
type RefusedError struct {
	Path string // such as Order.Items.callback
	Why  string // such as "is a func"
	fix  string
}

func (e *RefusedError) Error() string {
	return fmt.Sprintf("%s %s, so it cannot be serialized; fix: %s", e.Path, e.Why, e.fix)
}

// The findings of a check.
type findings struct {
	err     *RefusedError
	dropped []string // the paths of the fields that arrive as zero, without the tag that agrees to it
	leftOut []string // those of them that are exported
}

// check looks at a type and all its parts. name begins the paths; with "", the name of the first struct does.
func check(root *shape, name string) findings {
	c := checker{seen: make(map[checked]bool)}
	c.visit(root, place{path: name})
	return c.findings
}

// checkOwnParts is check for a graph whose choices are still open. It does not look into parts that can be encoded
// in any case.
func checkOwnParts(root *shape) findings {
	c := checker{seen: make(map[checked]bool), isShallow: true}
	c.visit(root, place{})
	return c.findings
}

// dropsField reports whether a type with an unmarshaler drops a field for which no unmarshaler further in is responsible.
func dropsField(root *shape) bool {
	c := checker{seen: map[checked]bool{{shape: root}: true}, isShallow: true}
	c.parts(root, place{})
	return len(c.dropped) > 0
}

type checker struct {
	findings
	seen      map[checked]bool
	isShallow bool
}

// A place is where a shape stands in a type.
type place struct {
	path   string       // "" above the first struct
	holder reflect.Type // see within
	above
}

// within returns the place of a struct's fields. Its holder is the type to which the user could give functions: the
// nearest struct that another package can name, or else the outermost one.
func (at place) within(s *shape) place {
	first, _ := utf8.DecodeRuneInString(s.t.Name())
	isNamable := unicode.IsUpper(first) && !strings.Contains(s.t.PkgPath()+"/", "/internal/") && !at.isPrivate
	if at.holder == nil || isNamable {
		at.holder = s.t
	}
	at.path = cmp.Or(at.path, nameOf(s.t))
	return at
}

// above is what the shapes above a place mean for it.
type above struct {
	isPrivate bool // one is in an unexported field
	isDerived bool // one has an unmarshaler, which may restore dropped fields
}

type checked struct {
	shape *shape
	above above
}

func (c *checker) visit(s *shape, at place) {
	if s == nil || !s.view.isOurs() || c.isShallow && s.hasPair || c.err != nil || c.seen[checked{s, at.above}] {
		return
	}
	c.seen[checked{s, at.above}] = true
	at.isDerived = at.isDerived || s.hasUnmarshaler
	at.isPrivate = at.isPrivate && !s.hasPair // marshalers say that their type can be copied
	c.parts(s, at)
}

func (c *checker) parts(s *shape, at place) {
	if s.kind == structKind {
		at = at.within(s)
	}
	switch {
	case s.fault != nil:
		c.err = refusal(s, *s.fault, at)
	case at.isPrivate && s.kind == structKind && hasLock(s.t):
		c.err = refusal(s, fault{is: "is beneath an unexported field and may be changing, because it has a lock"}, at)
	case s.t == syncMapType:
		c.drop(at.path, true)
	case !at.isDerived:
		for _, f := range s.dropped {
			c.drop(at.path+"."+f.name, f.exported)
		}
	}
	for _, f := range s.fields {
		c.visit(f.shape, place{at.path + "." + f.name, at.holder, above{at.isPrivate || f.private, at.isDerived}})
	}
	c.visit(s.key, at)
	c.visit(s.elem, at)
	if c.isShallow {
		return
	}
	at.isPrivate = false // and so does the user of a listed type
	c.visit(s.preferred, at)
	for _, m := range s.members {
		c.visit(m.shape, at)
	}
}

func (c *checker) drop(path string, isExported bool) {
	if slices.Contains(c.dropped, path) {
		return
	}
	c.dropped = append(c.dropped, path)
	if isExported {
		c.leftOut = append(c.leftOut, path)
	}
}

// refusal returns the error for a fault of a shape. One of its fixes needs no change of any type.
func refusal(s *shape, f fault, at place) *RefusedError {
	path, holder := cmp.Or(at.path, s.t.String()), at.holder
	if f.field != "" {
		path += "." + f.field
	}
	fix := fmt.Sprintf("give %v functions with TypeAs in Options.Types", cmp.Or(holder, s.t))
	if holder != nil {
		fix += ", or, if the type is yours, tag the field `peercache:\"-\"`"
	}
	if f.fix != "" {
		fix = f.fix + ", or " + fix
	}
	return &RefusedError{path, f.is, fix}
}

// nameOf returns the name of a type at the beginning of a path.
func nameOf(t reflect.Type) string {
	t = pointee(t)
	return cmp.Or(t.Name(), t.Kind().String())
}
