package keytext

import (
	"encoding/hex"
	"fmt"
	"reflect"
	"strings"
)

// CheckPrefix returns an error if the text of no key begins with prefix. It takes any beginning of a field that the user's code
// spells, because it cannot know the rest.
func (f *Format[K]) CheckPrefix(prefix string) error {
	if prefix == emptyText {
		if _, err := f.Parse(prefix); err == nil {
			return nil
		}
	}
	parts := strings.Split(prefix, "/")
	if len(parts) > len(f.fields) {
		return fmt.Errorf(`it has %d parts between "/", and a key has %d`, len(parts), len(f.fields))
	}
	for i, part := range parts {
		check := f.fields[i].checkWhole
		if i == len(parts)-1 {
			check = f.fields[i].checkBeginning
		}
		if err := check(part); err != nil {
			return f.fields[i].wrap(err)
		}
	}
	return nil
}

// checkWhole returns an error unless part is the text of some value of the field.
func (f field) checkWhole(part string) error {
	v := reflect.New(f.t).Elem()
	if err := f.parse(part, v, nil); err != nil {
		return err
	}
	text, err := f.appendText(nil, v)
	if err == nil && string(text) != part {
		return errSpelling
	}
	return err
}

// checkBeginning returns an error unless the text of some value of the field begins with part.
func (f field) checkBeginning(part string) error {
	switch f.kind {
	case signed, unsigned:
		if part == "" || part == "-" && f.kind == signed {
			return nil
		}
		return f.checkWhole(part) // the first digits of a number are a smaller number
	case boolean:
		if strings.HasPrefix("true", part) || strings.HasPrefix("false", part) {
			return nil
		}
		return errSpelling
	case byteArray:
		return f.checkWhole(part + strings.Repeat("0", max(hex.EncodedLen(f.t.Len())-len(part), 0)))
	default:
		if whole, ok := strings.CutSuffix(part, "%2"); ok { // the prefix may end within an escape
			return checkEscapes(whole)
		}
		return checkEscapes(strings.TrimSuffix(part, "%"))
	}
}
