// Package manyerrors makes the errors that stand for those of many keys. However many keys have failed, the text of such an
// error stays short, and errors.Is and errors.As stay quick.
package manyerrors

import (
	"fmt"
	"strings"

	"github.com/peercache/peercache/internal/wire"
)

// mostNamed is how many keys the text of an error names (arbitrary). It may end up in a log or a response.
const mostNamed = 3

// Join is like errors.Join for errors that are not nil, with a text that stays short. It returns nil if there are none.
func Join(errs []error) error {
	if len(errs) == 0 {
		return nil
	}
	return &joinedError{errs}
}

type joinedError struct{ all []error }

func (e *joinedError) Unwrap() []error { return e.all }

func (e *joinedError) Error() string {
	return Text(len(e.all), func(i int) string { return e.all[i].Error() })
}

// Text returns the text for the errors of n keys. It has the texts of the first few, which it gets from textOf, and counts the rest.
func Text(n int, textOf func(i int) string) string {
	var lines []string
	for i := range min(n, mostNamed) {
		lines = append(lines, Clip(textOf(i)))
	}
	if n > mostNamed {
		lines = append(lines, fmt.Sprintf("and %d more keys", n-mostNamed))
	}
	return strings.Join(lines, "\n")
}

// Clip cuts the text of an error to [wire.MaxText] bytes, and marks the cut.
func Clip(text string) string {
	if len(text) <= wire.MaxText {
		return text
	}
	return strings.ToValidUTF8(text[:wire.MaxText-len("…")], "") + "…"
}
