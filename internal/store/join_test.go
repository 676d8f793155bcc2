package store

import (
	"testing"

	"github.com/peercache/peercache/internal/wire"
)

// The entry has arrived between a caller's miss and its Join.
func TestJoinOfFreshItemStartsNothing(t *testing.T) {
	s := newStandalone()
	setBytes(s, "k", "v")
	c, isNew, err := s.Join("k", ownLoad)
	if err != nil || isNew || !c.TryWait() || c.Result().Entry.bytes != "v" {
		t.Errorf("Join = %+v, %t, %v, want a call that has ended with the entry", c, isNew, err)
	}
}

// The key may point into the buffer of a connection, or of the caller's web framework.
func TestCallHasItsOwnCopyOfKey(t *testing.T) {
	s := newStandalone()
	setBytes(s, "stored", "v")
	for _, key := range []string{"missing", "stored"} {
		buffer := []byte(key)
		c, _, err := s.Join(wire.String(buffer), ownLoad)
		clear(buffer)
		if err != nil || c.Key() != key {
			t.Errorf("the call of %s has the key %q, and the error is %v", key, c.Key(), err)
		}
	}
}
