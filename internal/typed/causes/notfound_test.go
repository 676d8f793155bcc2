package causes

import (
	"errors"
	"testing"
)

func TestDeclaredErrorIsKnownByItsTextOnlyWithoutDescription(t *testing.T) {
	missing, listed := errors.New("no such row"), errors.New("banned")
	l, err := New([]error{listed}, nil, nil)
	if err == nil {
		err = l.DeclareNotFound([]error{missing})
	}
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		description, text string
		want              error
	}{
		"only its text":               {"", "no such row", missing},
		"a longer text":               {"", "disk: no such row", nil},
		"the text of a listed error":  {"", "banned", nil},
		"another error with its text": {l.Describe(errors.New("no such row")), "no such row", nil},
	} {
		if got := l.NotFound(l.Error(c.description, c.text, nil)); got != c.want {
			t.Errorf("%s: NotFound = %v, want %v", name, got, c.want)
		}
	}
}
