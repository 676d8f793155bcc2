package postgres

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"
)

// A Follower begins with a Clear, because it does not know what has changed before its start. In a
// group it need not, if its predecessor proves that it has removed all that:
//
//	the predecessor, which stops or gives way    the successor
//	1. gives up its turn, and goes on following
//	                                             2. gets the turn, reads the catalog, and starts to follow
//	                                             3. sends a request
//	4. reads all changes that were committed
//	   before the request, and the catalog
//	5. waits until their removals, and all
//	   earlier ones, are acknowledged
//	6. sends a proof for each pair of table
//	   and cache, and ends
//	                                             7. clears the caches that lack a proof, and
//	                                                those that may be made of them
//
// The successor sees every change and migration after step 2, and the predecessor every one before
// step 3. A proof repeats the random ID of the request, so it was made after that request. If a step
// fails or takes too long, no proof arrives (TestCutHandoverLeavesNoOldValue).
//
// A Follower ends step 7 before it begins step 1. So its own first Clear, or the proof that it has
// got, is part of the proof that it gives.
//
// If a cache has more unacknowledged removals than a queue holds, the predecessor clears that cache itself in step 5.
//
// The messages are notifications on a channel of the group, which earlier releases do not know. A
// Follower listens there only during a handover, because every commit that notifies wakes all
// listeners of its database. Advisory locks tell whether somebody is there to wait for. No proof
// depends on them.

const (
	// handoverTimeout is how long each side waits for the other. It leaves a second of the five
	// within which Run returns.
	handoverTimeout = 4 * time.Second

	// handoverPoll is how often each side looks whether the other is still there. Arbitrary: it
	// adds little to the turnEvery that a handover may take anyway.
	handoverPoll = 25 * time.Millisecond
)

// errNoSuccessor says that a Follower has stopped, and that no other one could take over.
var errNoSuccessor = errors.New("no other follower waits")

// A message is the payload of a notification on the channel of a group.
type message struct {
	Kind    messageKind
	Request string `json:",omitzero"` // the ID of a request, or of the request that a proof answers
	Proof   proof  `json:",omitzero"`
}

type messageKind string

const (
	kindRequest messageKind = "request"
	kindProof   messageKind = "proof"
	kindDecline messageKind = "decline" // the successor cannot start before the predecessor has ended
)

// A handover takes a session through the steps above: first as successor, and then as predecessor.
// Create it with newHandover.
type handover struct {
	follower *Follower
	session  *session
	channel  string
	id       string // of this session's request

	mu        sync.Mutex // guards the fields below
	unproven  unproven
	successor message // the latest request or decline of another session
}

// newHandover returns the handover of a session that is a candidate. Call it before several
// goroutines use the session.
func newHandover(f *Follower, s *session) *handover {
	group := sha256.Sum256([]byte(f.group)) // the name of a channel has at most 63 bytes
	h := &handover{follower: f, session: s, channel: fmt.Sprintf("peercache_group_%x", group[:16]), id: rand.Text(), unproven: f.unproven()}
	s.listeners[h.channel] = h.receive
	return h
}

// A work is what a session does during its turn.
type work struct {
	source  source
	queue   *queue                                // source adds to it
	visible func(context.Context, []uint32) error // waits until transactions are visible
	review  func(context.Context) error           // see [turn.review]
	proven  func() []Cache                        // see [turn.proven]
}

// run takes over, does w until stop ends, and hands over. It returns earlier if something fails.
func (h *handover) run(stop context.Context, w work) error {
	f := h.follower
	ctx, cancel := outlast(stop, f.patience)
	defer cancel()
	var request string
	loops, working := errgroup.WithContext(ctx)
	loops.Go(func() error { return f.remove(working, w.queue, w.visible) }) // also does step 5
	loops.Go(func() (err error) {
		request, err = h.read(working, stop, w)
		return err
	})
	err := loops.Wait()
	if err == nil {
		err = h.prove(ctx, request, w.proven())
	}
	switch {
	case err == nil:
		f.log.Info("handed over to another follower")
	case stop.Err() != nil && !errors.Is(err, errNoSuccessor):
		f.log.Warn("stopping without a handover: the next follower clears the caches", "err", cmp.Or(context.Cause(ctx), err))
	}
	return err
}

// outlast returns a context that ends some time after stop.
func outlast(stop context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(stop))
	unwatch := context.AfterFunc(stop, func() {
		select {
		case <-time.After(d):
			cancel(fmt.Errorf("the handover has not ended within %v", d))
		case <-ctx.Done():
		}
	})
	return ctx, func() {
		unwatch()
		cancel(nil)
	}
}

// read reads the source from the start of this Follower until step 4 is done, and then closes the queue. It
// returns the ID of the successor's request.
func (h *handover) read(ctx, stop context.Context, w work) (request string, err error) {
	src, q := w.source, w.queue
	if err := h.takeOver(ctx, stop, src, q); err != nil {
		return "", err
	}
	until, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(stop, cancel)()
	if err := src.follow(ctx, until, w.review); err != nil {
		return "", err
	}
	if request, err = h.offer(ctx, src); err != nil {
		return "", err
	}
	if err := src.catchUp(ctx); err != nil {
		return "", err
	}
	q.close()
	return request, nil
}

// receive notes a message. It ignores what it does not understand.
func (h *handover) receive(payload string) {
	var m message
	if json.Unmarshal([]byte(payload), &m) != nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case m.Kind == kindProof && m.Request == h.id:
		h.unproven.accept(m.Proof)
	case m.Kind == kindRequest && m.Request != h.id, m.Kind == kindDecline:
		h.successor = m
	}
}

// takeOver does steps 3 and 7: it queues a Clear of each cache for which no predecessor sends a
// proof. Once stop has ended, it waits for proofs only while another Follower could use them.
func (h *handover) takeOver(ctx, stop context.Context, src source, q *queue) error {
	f := h.follower
	offered, err := h.session.othersHold(ctx, f.group, predecessorLock)
	if err != nil {
		return err
	}
	if !offered {
		f.allChanged(q)
		return nil
	}
	if err := h.exec(ctx, "LISTEN "+h.channel); err != nil {
		return err
	}
	if err := h.send(ctx, message{Kind: kindRequest, Request: h.id}); err != nil {
		return err
	}
	// The query that finds the predecessor gone also receives the proofs that it has sent before.
	for late := time.Now().Add(f.patience); offered && len(h.toClear()) > 0 && time.Now().Before(late); {
		if stop.Err() != nil {
			if err := h.checkCandidates(ctx); err != nil {
				return err
			}
		}
		if err := src.readFor(ctx, handoverPoll); err != nil {
			return err
		}
		if offered, err = h.session.othersHold(ctx, f.group, predecessorLock); err != nil {
			return err
		}
	}
	// A cache without a proof may have old values, and then so may a cache that is made of it, despite its proof.
	caches := f.withDependents(h.toClear())
	q.addClears(caches, 0)
	f.log.Info("took over from a follower that has stopped", "kept", len(f.caches)-len(caches), "cleared", len(caches))
	return h.exec(ctx, "UNLISTEN "+h.channel)
}

// toClear returns the caches that lack a proof so far.
func (h *handover) toClear() []Cache {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Collect(maps.Keys(h.unproven))
}

// decline asks a predecessor to end without a proof, and reports whether there is one.
func (h *handover) decline(ctx context.Context) bool {
	offered, err := h.session.othersHold(ctx, h.follower.group, predecessorLock)
	return err == nil && offered && h.send(ctx, message{Kind: kindDecline}) == nil
}

// offer does step 1. It returns the ID of a successor's request, or errNoSuccessor.
func (h *handover) offer(ctx context.Context, src source) (request string, err error) {
	if err := h.checkCandidates(ctx); err != nil {
		return "", err
	}
	h.takeSuccessor() // a message that came during takeOver was for another Follower
	if err := h.exec(ctx, "LISTEN "+h.channel); err != nil {
		return "", err
	}
	if err := h.session.giveUpTurn(ctx, h.follower.group); err != nil {
		return "", err
	}
	for {
		if err := src.readFor(ctx, handoverPoll); err != nil {
			return "", err
		}
		if err := h.checkCandidates(ctx); err != nil {
			return "", err
		}
		switch m := h.takeSuccessor(); m.Kind {
		case kindRequest:
			return m.Request, nil
		case kindDecline:
			return "", errNoSlot
		default: // none has come yet
		}
	}
}

// takeSuccessor returns and forgets the latest message of a successor.
func (h *handover) takeSuccessor() message {
	h.mu.Lock()
	defer h.mu.Unlock()
	m := h.successor
	h.successor = message{}
	return m
}

// checkCandidates returns errNoSuccessor unless another Follower could take over.
func (h *handover) checkCandidates(ctx context.Context) error {
	waiting, err := h.session.othersHold(ctx, h.follower.group, candidateLock)
	if err == nil && !waiting {
		return errNoSuccessor
	}
	return err
}

// prove does step 6 for some caches.
func (h *handover) prove(ctx context.Context, request string, caches []Cache) error {
	var messages []message
	for _, p := range h.follower.proofs(caches) {
		messages = append(messages, message{Kind: kindProof, Request: request, Proof: p})
	}
	return h.send(ctx, messages...)
}

// send sends messages in one transaction.
func (h *handover) send(ctx context.Context, messages ...message) error {
	payloads := make([]string, len(messages))
	for i, m := range messages {
		payload, err := json.Marshal(m)
		if err != nil {
			return err
		}
		payloads[i] = string(payload)
	}
	return h.exec(ctx, "SELECT pg_notify($1, payload) FROM unnest($2::text[]) payload", h.channel, payloads)
}

func (h *handover) exec(ctx context.Context, sql string, args ...any) error {
	return h.session.use(ctx, connectTimeout, func(ctx context.Context) error {
		if _, err := h.session.conn.Exec(ctx, sql, append([]any{pgx.QueryExecModeExec}, args...)...); err != nil {
			return fmt.Errorf("talking to another follower of the group: %w", err)
		}
		return nil
	})
}
