package peercache

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/lifecycle"
	"github.com/peercache/peercache/internal/wire"
)

// noPeerAnswers is a transport that opens no connection.
type noPeerAnswers struct{}

func (noPeerAnswers) RoundTrip(*http.Request) (*http.Response, error) {
	return nil, errors.New("no peer answers in this test")
}

// nodeWithPeers returns a node to which SetPeers has named itself and these other URLs. It has no socket.
func nodeWithPeers(t *testing.T, others ...string) *Node {
	t.Helper()
	n, err := NewNode("http://127.0.0.1:8080", &NodeOptions{Insecure: true, Transport: noPeerAnswers{}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = n.Leave(t.Context()) }) // the context has ended, so this stops the node
	peers := []Peer{n.Self()}
	for _, url := range others {
		peers = append(peers, Peer{URL: url})
	}
	if err := n.SetPeers(peers...); err != nil {
		t.Fatal(err)
	}
	return n
}

// A stageView is what peers and callers notice of a node's stage.
type stageView struct {
	Stage         lifecycle.Stage
	AnswerToHello wire.Status
	SendsAsMember bool
	StartsWork    bool // as a member
}

func wantStage(t *testing.T, n *Node, want stageView) {
	t.Helper()
	synctest.Wait()
	_, answer, _ := n.handshake.Accept(n.handshake.Hello())
	got := stageView{n.states.state().Stage, answer, n.senders.transport() == n.requests, n.work.Go(func() {})}
	if got != want {
		t.Errorf("the node is %+v, want %+v", got, want)
	}
}

func TestMemberWithPeersAnswersUntilItHasDrained(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := nodeWithPeers(t, "http://127.0.0.1:8081")
		wantStage(t, n, stageView{lifecycle.Active, wire.Status_OK, true, true})
		left := make(chan error)
		go func() { left <- n.Leave(t.Context()) }()
		wantStage(t, n, stageView{lifecycle.Draining, wire.Status_OK, false, true}) // it had nothing to hand off
		if err := <-left; err != nil {
			t.Error(err)
		}
		wantStage(t, n, stageView{lifecycle.Left, wire.Status_DRAINING, false, false})
	})
}

func TestLastMemberRefusesPeersBeforeItsCachesContinueAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := nodeWithPeers(t)
		end, left := make(chan struct{}), make(chan error)
		n.work.Go(func() { <-end })
		go func() { left <- n.Leave(t.Context()) }()
		wantStage(t, n, stageView{lifecycle.Stopping, wire.Status_DRAINING, true, false})
		close(end)
		if err := <-left; err != nil {
			t.Error(err)
		}
		wantStage(t, n, stageView{lifecycle.LeftLast, wire.Status_DRAINING, true, false})
	})
}

func TestLastMemberThatIsExcludedWhileItStopsDropsItsEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := nodeWithPeers(t)
		c := New("c", func(context.Context, string) (string, time.Duration, error) { return "v", time.Hour, nil }, &Options{Node: n})
		defer c.Close()
		if _, err := c.Get(t.Context(), "k"); err != nil {
			t.Fatal(err)
		}
		n.work.Go(func() {
			<-n.ctx.Done()
			n.stages.apply(lifecycle.Excluded) // as gossip does when it finds another process with this URL
		})
		if err := n.Leave(t.Context()); err != nil {
			t.Error(err)
		}
		wantStage(t, n, stageView{lifecycle.Left, wire.Status_DRAINING, false, false})
		if got := c.Stats().Entries; got != 0 {
			t.Errorf("the cache has %d entries, want none", got)
		}
	})
}

func TestNonMemberBecomesMemberOnlyBeforeLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := nodeWithPeers(t)
		n.stages.apply(lifecycle.Excluded)
		wantStage(t, n, stageView{lifecycle.Joining, wire.Status_OK, false, true})
		n.stages.apply(lifecycle.Included)
		wantStage(t, n, stageView{lifecycle.Active, wire.Status_OK, true, true})
		n.stages.apply(lifecycle.Excluded)
		n.stages.apply(lifecycle.LeaveCalled)
		n.stages.apply(lifecycle.Included)
		wantStage(t, n, stageView{lifecycle.Draining, wire.Status_OK, false, true})
	})
}

func TestStateSaysThatNodeIsBootstrappingUntilPeerAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if got, want := nodeWithPeers(t, "http://127.0.0.1:8081").states.state(), (lifecycle.State{Bootstrapping: true}); got != want {
			t.Errorf("with a silent peer, the state is %+v, want %+v", got, want)
		}
		if got, want := nodeWithPeers(t).states.state(), (lifecycle.State{}); got != want {
			t.Errorf("without a peer, the state is %+v, want %+v", got, want)
		}
	})
}
