package lifecycle

import (
	"testing"

	"github.com/peercache/peercache/internal/wire"
)

func TestRefusalsAreThoseOfTheTable(t *testing.T) {
	const (
		ok       = wire.Status_OK
		busy     = wire.Status_BUSY
		draining = wire.Status_DRAINING
		behind   = wire.Status_BEHIND
		notOwner = wire.Status_NOT_OWNER

		member, nonMember = true, false
	)
	requests := [...]Request{Hello, Get, Peek, Set, Push, Invalidate}
	names := [...]string{"Hello", "Get", "Peek", "Set", "Push", "Invalidate"}
	type answers [len(requests)]wire.Status
	for _, test := range []struct {
		state        State
		peerIsMember bool
		want         answers
	}{
		{State{Stage: Active}, member, answers{ok, ok, ok, ok, ok, ok}},
		{State{Stage: Leaving}, member, answers{ok, ok, ok, ok, draining, ok}},
		{State{Stage: Joining}, member, answers{ok, ok, ok, notOwner, busy, ok}},
		{State{Stage: Draining}, member, answers{ok, ok, ok, notOwner, draining, ok}},
		{State{Stage: Stopping}, member, answers{draining, ok, ok, ok, draining, ok}},
		{State{Stage: Left}, member, answers{draining, ok, ok, notOwner, draining, ok}},
		{State{Stage: LeftLast}, member, answers{draining, ok, ok, ok, draining, ok}},

		{State{Stage: Active}, nonMember, answers{ok, ok, ok, ok, ok, ok}},
		{State{Stage: Leaving}, nonMember, answers{ok, ok, ok, ok, draining, ok}},
		{State{Stage: Joining}, nonMember, answers{ok, notOwner, notOwner, notOwner, busy, ok}},
		{State{Stage: Draining}, nonMember, answers{ok, notOwner, notOwner, notOwner, draining, ok}},
		{State{Stage: Stopping}, nonMember, answers{draining, ok, ok, ok, draining, ok}},
		{State{Stage: Left}, nonMember, answers{draining, notOwner, notOwner, notOwner, draining, ok}},
		{State{Stage: LeftLast}, nonMember, answers{draining, ok, ok, ok, draining, ok}},

		{State{Stage: Active, Fenced: true}, member, answers{ok, behind, behind, behind, behind, ok}},
		{State{Stage: Active, InFirstSync: true}, member, answers{ok, ok, ok, behind, behind, ok}},
		{State{Stage: Joining, YieldsURL: true}, member, answers{busy, ok, ok, notOwner, busy, busy}},

		// Two reasons at once.
		{State{Stage: Left, YieldsURL: true}, member, answers{busy, ok, ok, notOwner, draining, busy}},
		{State{Stage: Leaving, Fenced: true}, member, answers{ok, behind, behind, behind, draining, ok}},
		{State{Stage: Joining, InFirstSync: true}, member, answers{ok, ok, ok, notOwner, busy, ok}},
		{State{Stage: Joining, Fenced: true}, nonMember, answers{ok, notOwner, notOwner, notOwner, busy, ok}},
	} {
		for i, req := range requests {
			if got := test.state.Refusal(req, test.peerIsMember); got != test.want[i] {
				t.Errorf("%+v answers %s with %v, want %v (the peer is a member: %t)", test.state, names[i], got, test.want[i], test.peerIsMember)
			}
		}
	}
}
