package store

import "testing"

// The entry has arrived between a caller's miss and its Join.
func TestJoinOfFreshItemStartsNothing(t *testing.T) {
	s := newStandalone()
	setBytes(s, "k", "v")
	c, isNew, err := s.Join("k", ownLoad)
	if err != nil || isNew || !c.TryWait() || c.Result().Entry.bytes != "v" {
		t.Errorf("Join = %+v, %t, %v, want a call that has ended with the entry", c, isNew, err)
	}
}
