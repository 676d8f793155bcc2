package main

import (
	"fmt"
	"io"
	"unicode"
	"unicode/utf8"
)

// An escaper keeps control characters from a terminal, except for newlines and tabs. A text of the cluster may quote a key that a
// user of the service has chosen. It escapes them as JSON does, so that the output of -json keeps its meaning. Each Write must
// have whole characters.
type escaper struct{ w io.Writer }

func (e escaper) Write(p []byte) (int, error) {
	var escaped []byte
	for _, r := range string(p) {
		if unicode.In(r, unicode.Cc, unicode.Bidi_Control) && r != '\n' && r != '\t' {
			escaped = fmt.Appendf(escaped, `\u%04x`, r)
		} else {
			escaped = utf8.AppendRune(escaped, r)
		}
	}
	if _, err := e.w.Write(escaped); err != nil {
		return 0, err
	}
	return len(p), nil
}
