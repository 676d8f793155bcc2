package codec

import (
	"fmt"
	"strings"
)

// A path leads from a value to one of its parts. Elements of slices and targets of pointers are no steps.
type path []step

// A step is a field of a struct, or an entry of a map whose keys are strings.
type step struct {
	name  string
	isKey bool
}

// maxSteps keeps the path in a long list short (arbitrary).
const maxSteps = 12

// format returns the path as Go would write it, beginning with the name of the whole value.
func (p path) format(root string, withKeys bool) string {
	var b strings.Builder
	b.WriteString(root)
	if len(p) > maxSteps {
		b.WriteString("…")
		p = p[len(p)-maxSteps:]
	}
	for _, s := range p {
		switch {
		case !s.isKey:
			b.WriteString("." + s.name)
		case withKeys:
			fmt.Fprintf(&b, "[%.24q]", s.name) // too short to be a whole token (arbitrary)
		}
	}
	return b.String()
}

func (p *path) push(s step) { *p = append(*p, s) }

func (p *path) pop() {
	(*p)[len(*p)-1] = step{} // a pooled encoder must not keep a key alive
	*p = (*p)[:len(*p)-1]
}
