package causes

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// A mark is a hash of an error's type and text, after the marks of cockroachdb/errors. A description has the marks of the errors
// in a tree, and errors.Is finds an unlisted target among them.
//
// An error may hide the text of an error that it wraps, so the hash is cryptographic: XXH3 of a short text can be inverted. A
// peer can still test a guess of the whole text, as it can with errors.Is. A salt would not prevent that, and a process could
// not pass on the marks of another one.

const (
	// maxMarks bounds the marks of one error, to 256 bytes (arbitrary: most errors have fewer than five).
	maxMarks = 32

	// maxSteps bounds the errors of a tree that are looked at. It suffices for a GetMany of 1,000 keys.
	maxSteps = 4096

	// maxTreeDepth leaves steps for the leaves of errors that a loop has joined one by one.
	maxTreeDepth = maxSteps / 4
)

// An opaque is an error of this library whose marks are not those that Unwrap leads to. Its method is given marksOf.
type opaque interface {
	Marks(of func(error) []uint64) []uint64
}

// marksOf returns the marks of the tree of err. It calls the user's code.
func marksOf(err error) []uint64 { return marksExcept(err, func(error) bool { return false }) }

// marksExcept is marksOf without the hidden errors. Errors that wrap little come first, because they are the likely sentinels.
func marksExcept(err error, isHidden func(error) bool) (marks []uint64) {
	var s search
	s.visit(err, 0)
	slices.SortStableFunc(s.found, func(a, b candidate) int { return cmp.Compare(a.rank, b.rank) })
	isHashed := make(map[error]bool) // the error of a GetMany has one long error under each key
	for _, c := range s.found {
		if len(marks) == maxMarks || c.rank >= maxMarks { // the text of a tall tree may take long to build
			break
		}
		if reflect.ValueOf(c.err).Kind() == reflect.Pointer {
			if isHashed[c.err] {
				continue
			}
			isHashed[c.err] = true
		}
		mark, ok := c.mark, true
		if c.err != nil {
			mark, ok = markOf(c.err)
		}
		if ok && !slices.Contains(marks, mark) && (c.err == nil || !isHidden(c.err)) {
			marks = append(marks, mark)
		}
	}
	return marks
}

// A search collects the errors of a tree.
type search struct {
	found []candidate
	steps int
}

// A candidate is an error, or without one a mark of an opaque.
type candidate struct {
	err  error
	mark uint64
	rank int // the height of the error's tree, or the position of the mark
}

// visit adds the tree of err, and returns its height. That is at least maxMarks if a part was left out.
func (s *search) visit(err error, depth int) (height int) {
	if s.steps++; s.steps > maxSteps || depth > maxTreeDepth {
		return maxMarks
	}
	defer func() { _ = recover() }() // in the user's Unwrap, as with a nil pointer

	switch err := err.(type) { //nolint:errorlint // one step of a walk
	case nil:
		return -1
	case opaque:
		for i, mark := range err.Marks(marksOf) {
			s.found = append(s.found, candidate{mark: mark, rank: i})
		}
		return 0
	case interface{ Unwrap() error }:
		height = 1 + s.visit(err.Unwrap(), depth+1)
	case interface{ Unwrap() []error }:
		for _, part := range err.Unwrap() {
			height = max(height, 1+s.visit(part, depth+1))
		}
	}
	s.found = append(s.found, candidate{err: err, rank: height})
	return height
}

// markOf returns the mark of err itself. These errors have none:
//   - one that == cannot compare, because errors.Is does not find it in the loader's process either;
//   - a standard error, because a sentinel of the user's may have its type and text;
//   - a sentinel of this library, which a caller would take for the outcome of its own call;
//   - one whose method Error panics.
func markOf(err error) (mark uint64, ok bool) {
	defer func() { _ = recover() }()

	if !reflect.ValueOf(err).Comparable() {
		return 0, false
	}
	for _, known := range standard {
		if known == err { //nolint:errorlint // itself
			return 0, false
		}
	}
	t, text := reflect.TypeOf(err), err.Error()
	if t == plainType && strings.HasPrefix(text, "peercache: ") {
		return 0, false
	}
	return hash(t, text), true
}

var plainType = reflect.TypeOf(errors.New(""))

// hash is a part of the wire: see wire.Cause.
func hash(t reflect.Type, text string) uint64 {
	named := t
	if t.Kind() == reflect.Pointer {
		named = t.Elem()
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %s\x00%s", named.PkgPath(), t, text))
	return binary.BigEndian.Uint64(sum[:])
}

// clipMarks returns a copy of the first marks of a peer, so that the others are freed.
func clipMarks(marks []uint64) []uint64 { return slices.Clone(marks[:min(len(marks), maxMarks)]) }
