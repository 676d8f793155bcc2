package membership

import (
	"log/slog"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/wire"
)

var (
	oldMember = Member{URL: "http://127.0.0.2:8080", Weight: 1, Boot: 2, State: Active}
	newcomer  = Member{URL: "http://127.0.0.3:8080", Weight: 1, Boot: 3, State: Joining}
)

// A refusedProcess is a joining process with one active member, which says that it does not reach the process.
type refusedProcess struct {
	*Gossip

	mu          sync.Mutex // guards the fields below
	isReachable bool
	stall       time.Duration // of the next question whether the member reaches the process, which then gets no answer
	probeErr    error         // of the process's own connections to the member
	answer      error         // to an opt-out, and to its revocation
	requests    []bool        // whether each was a revocation
}

func startRefused(t *testing.T, setUp func(p *refusedProcess)) *refusedProcess {
	t.Helper()
	p := new(refusedProcess)
	setUp(p)
	p.Gossip = withoutMemberlist(t, &fakeHost{probe: p.probe, optOut: p.optOut}, slog.DiscardHandler)
	mustPut(t, p.members, oldMember, "127.0.0.2:7946")
	a := newAdmission(p.Gossip)
	go a.run()
	a.setContact("127.0.0.2:7946")
	return p
}

func (p *refusedProcess) probe(_ string, as State) (uint64, error) {
	p.mu.Lock()
	isReachable, stall, err := p.isReachable, p.stall, p.probeErr
	p.stall = 0
	p.mu.Unlock()
	switch {
	case stall > 0:
		time.Sleep(stall)
		return 0, errNoAnswer
	case as != Joining:
		return oldMember.Boot, err
	case !isReachable:
		return oldMember.Boot, wire.StatusError(wire.Status_UNREACHABLE, "refused")
	}
	return oldMember.Boot, nil
}

func (p *refusedProcess) optOut(_ Member, isRevoked bool) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.requests = append(p.requests, isRevoked)
	return p.answer
}

// after makes a change, and returns some time later whether the process is active, and which requests it has sent so far.
func (p *refusedProcess) after(d time.Duration, change func()) (isActive bool, requests []bool) {
	p.mu.Lock()
	change()
	p.mu.Unlock()
	time.Sleep(d)
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.members.self().State == Active, slices.Clone(p.requests)
}

func TestProcessThatIsRefusedOnlyBrieflyDoesNotOptOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startRefused(t, func(*refusedProcess) {})
		time.Sleep(optOutAfter * 9 / 10)
		if isActive, requests := p.after(time.Second, func() { p.isReachable = true }); !isActive || len(requests) > 0 {
			t.Errorf("active: %v, after %d requests, want true, after none", isActive, len(requests))
		}
	})
}

func TestProcessBecomesActiveOnlyWhenItsOptOutIsRevoked(t *testing.T) {
	unknownRequest := wire.StatusError(wire.Status_BAD_REQUEST, "this node does not know the operation")
	for name, test := range map[string]struct {
		before, after error // the member's answers, before and after it reaches the process
		wantActive    bool
	}{
		"the member answers":                        {nil, nil, true},
		"it is silent":                              {nil, errNoAnswer, false},
		"it refuses connections":                    {nil, syscall.ECONNREFUSED, false},
		"another process at its URL answers":        {nil, wire.StatusError(wire.Status_BUSY, ""), false},
		"an older process at its URL answers":       {nil, unknownRequest, false},
		"it has answered no request, but got them":  {errNoAnswer, errNoAnswer, false},
		"it runs a release that knows no such call": {unknownRequest, unknownRequest, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := startRefused(t, func(p *refusedProcess) { p.answer = test.before })
				if isActive, requests := p.after(2*time.Second, func() {}); isActive || len(requests) == 0 || slices.Contains(requests, true) {
					t.Fatalf("while refused: active: %v, revocations: %v, want only opt-outs", isActive, requests)
				}
				isActive, requests := p.after(time.Minute, func() { p.isReachable, p.answer = true, test.after })
				if isActive != test.wantActive || !requests[len(requests)-1] {
					t.Errorf("active: %v, want %v; the last request is a revocation: %v", isActive, test.wantActive, requests[len(requests)-1])
				}
				if isActive, _ := p.after(time.Second, func() { p.members.drop(oldMember.name()) }); !isActive {
					t.Error("the process waits for a member that gossip has dropped")
				}
			})
		})
	}
}

func TestMemberThatWasNeverReachedIsNotAsked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startRefused(t, func(p *refusedProcess) { p.probeErr, p.answer = errNoAnswer, errNoAnswer })
		time.Sleep(5 * time.Second)
		if isActive, requests := p.after(2*time.Second, func() { p.isReachable = true }); !isActive || len(requests) > 0 {
			t.Errorf("active: %v, after %d requests, want true, after none", isActive, len(requests))
		}
	})
}

// A process that has been paused is unknown to the members for a moment, so they give it no answer.
func TestRefusalDoesNotExpireDuringPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startRefused(t, func(*refusedProcess) {})
		time.Sleep(5 * time.Second)
		if isActive, requests := p.after(time.Minute, func() { p.stall = 2 * refusalTTL }); isActive || slices.Contains(requests, true) {
			t.Errorf("active: %v, has revoked its opt-out: %v, want neither", isActive, slices.Contains(requests, true))
		}
	})
}

func TestMemberSkipsOnlyProcessThatHasOptedOut(t *testing.T) {
	const addr = "127.0.0.3:7946"
	type step func(t *testing.T, g *Gossip)
	request := func(req *wire.OptOut) step {
		return func(_ *testing.T, g *Gossip) { g.HeedOptOut(&wire.Hello{Url: newcomer.URL, Boot: newcomer.Boot}, req) }
	}
	gossip := func(boot uint64, s State) step {
		return func(t *testing.T, g *Gossip) {
			mustPut(t, g.members, Member{URL: newcomer.URL, Weight: 1, Boot: boot, State: s}, addr)
		}
	}
	var (
		joins, optsOut, revokes = gossip(newcomer.Boot, Joining), request(&wire.OptOut{}), request(&wire.OptOut{Revoked: true})
		isActive, leaves        = gossip(newcomer.Boot, Active), gossip(newcomer.Boot, Leaving)

		isDropped    step = func(_ *testing.T, g *Gossip) { g.members.drop(newcomer.name()) }
		saysIsActive step = func(_ *testing.T, g *Gossip) {
			g.members.note(Member{URL: newcomer.URL, Boot: newcomer.Boot, State: Active})
		}
	)
	for name, test := range map[string]struct {
		steps     []step
		isSkipped bool
	}{
		"it has not asked":                           {[]step{joins}, false},
		"it has asked":                               {[]step{joins, optsOut}, true},
		"it leaves without having served":            {[]step{joins, optsOut, leaves}, true},
		"it has asked another process at this URL":   {[]step{joins, request(&wire.OptOut{Receiver: 9})}, false},
		"it has asked before gossip knew it":         {[]step{optsOut, joins}, false},
		"it has revoked":                             {[]step{joins, optsOut, revokes}, false},
		"its revocation has overtaken its request":   {[]step{joins, revokes, optsOut}, false},
		"it has revoked while it was dropped":        {[]step{joins, isDropped, revokes, joins, optsOut}, false},
		"it was dropped, and is back":                {[]step{joins, optsOut, isDropped, joins}, false},
		"it was dropped, and has asked again":        {[]step{joins, optsOut, isDropped, joins, optsOut}, true},
		"gossip says that it is active":              {[]step{joins, optsOut, isActive}, false},
		"it says that it is active":                  {[]step{joins, optsOut, saysIsActive}, false},
		"it has been active, and leaves":             {[]step{joins, optsOut, isActive, leaves, optsOut}, false},
		"it asks when it leaves":                     {[]step{leaves, optsOut}, false},
		"an active process has its URL":              {[]step{gossip(4, Active), joins, optsOut}, false},
		"a successor that has not asked has its URL": {[]step{joins, optsOut, gossip(4, Joining)}, false},
	} {
		t.Run(name, func(t *testing.T) {
			g := withoutMemberlist(t, new(fakeHost), slog.DiscardHandler)
			for _, do := range test.steps {
				do(t, g)
			}
			view := g.members.table.View()
			if got := !slices.Contains(view.Awaited(), newcomer.URL); got != test.isSkipped || !view.IsMember(newcomer.URL) {
				t.Errorf("skipped: %v, want %v; a member: %v, want true", got, test.isSkipped, view.IsMember(newcomer.URL))
			}
		})
	}
}
