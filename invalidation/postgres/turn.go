package postgres

import (
	"context"
	"errors"
	"slices"
	"time"
)

// One Follower of a group has the turn, and follows. It is of little use if it is alone, which means that its removals reach
// no peer (see reach.go), or if it refuses a table. So the turn passes on to a Follower that can do better.
//
//	state        locks            leaves the state when                                   for
//	waiting      candidate        it gets the turn                                        starting
//	                              another Follower asks, and it can do better (1)         answering
//	answering    candidate,       it gets the turn, before those waiting                  starting
//	             answer           nobody asks, or it can no longer do better              waiting
//	starting     candidate, turn  it is alone or refuses a table, and others wait (2)     waiting, after a pause
//	                              otherwise, once its connection reports changes          following
//	following    candidate, turn  it is alone or refuses a table                          asking
//	                              Run's context ends                                      predecessor
//	asking       candidate, turn, it is not alone, and accepts all tables                 following
//	             ask (3)          it has had an answer for answerTurns, or Run's          predecessor
//	                              context ends
//	predecessor  predecessor      the handover has ended, or after handoverTimeout        a new session, unless Run returns
//
// In every state, the session and its locks end if the connection fails, if the database has moved, or if the server has
// heard nothing for abandonAfter. A new session begins as waiting. On a standby there are no candidates or predecessors:
// a Follower ends its session instead of handing over.
//
// (1) Better than a Follower that is alone: its removals reach two processes besides that Follower's. So the two halves of a
// service of two processes never swap the turn. Better than one that refuses a table: it accepts all its tables, and is not
// alone. A Follower that has got the turn by answering, and could not start, does not answer for unstartedFor.
// Followers of v0.10.0 and earlier neither ask nor answer.
//
// (2) But not twice within quietFor, because the others may be no better.
//
// (3) If it is alone, it also holds aloneLock, and the processLock of its own URL.
//
// That others wait is not enough to give up the turn. They may be jobs without a node, or the sessions of machines that have
// vanished (TestTurnStaysWithoutBetterFollower).

const (
	// turnEvery is how often a waiting Follower asks whether it is its turn. Arbitrary: two queries a second are no burden.
	turnEvery = time.Second

	// pauseTurns is the pause after which a Follower that has stepped back tries again, in units of turnEvery. Each of the others
	// has tried by then, and a predecessor still waits.
	pauseTurns = 1.5

	// answerTurns is how long an answer must last, in units of turnEvery. Processes that join or lose each other
	// notice that at different times.
	answerTurns = 3

	// unstartedFor keeps a Follower that lacks a privilege, for example, from ending the turn of another one again and again.
	// Arbitrary: each attempt costs a Clear.
	unstartedFor = 5 * time.Minute
)

// errGaveWay says that a Follower has ended its turn for the sake of one that can do better.
var errGaveWay = errors.New("another follower can do better")

// A turn takes a session through the states above. A Follower without a group always has the turn. One goroutine uses it
// at a time.
type turn struct {
	follower *Follower
	session  *session
	catalog  *catalog

	move           moveCheck
	held           []groupLock // the locks by which the session asks or answers
	unableAt       time.Time   // waiting: when its tables or a probe last kept the Follower from answering
	unableForAlone bool        // waiting: the asker was alone then
	answeredAt     time.Time   // asking: since when it has had an answer; zero without one
}

// awaitTurn returns when the Follower has the turn, and has made the first check of the catalog.
func (f *Follower) awaitTurn(ctx context.Context, s *session, inspect inspector) (*turn, error) {
	t := &turn{follower: f, session: s, catalog: &catalog{follower: f, session: s, inspect: inspect}}
	if f.group == "" {
		return t, t.catalog.await(ctx)
	}
	if err := s.becomeCandidate(ctx, f.group); err != nil {
		return nil, err
	}
	answered := false
	for steppedBack := (time.Time{}); ; steppedBack = time.Now() {
		if err := t.wait(ctx); err != nil {
			return nil, err
		}
		answered = slices.Contains(t.held, answerLock)
		if err := t.hold(ctx, nil); err != nil {
			return nil, err
		}
		if err := t.catalog.await(ctx); err != nil {
			return nil, err
		}
		if time.Since(steppedBack) < f.quiet || len(t.request()) == 0 {
			break
		}
		stepped, err := t.stepBack(ctx)
		if err != nil {
			return nil, err
		}
		if !stepped {
			break
		}
	}
	if answered {
		f.startingAt = time.Now()
	}
	return t, nil
}

// wait returns when the session holds the turnLock. Until then, it answers a Follower that asks.
func (t *turn) wait(ctx context.Context) error {
	f, s := t.follower, t.session
	for {
		next := time.Now().Add(f.turns)
		if err := t.move.check(ctx, f, s); err != nil {
			return err
		}
		free, err := s.lock(ctx, f.group, "pg_try_advisory_lock("+turnLock.key()+")")
		if free || err != nil {
			return err
		}
		better, err := t.canDoBetter(ctx)
		if err != nil {
			return err
		}
		var answer []groupLock
		if better {
			answer = []groupLock{answerLock}
		}
		if err := t.hold(ctx, answer); err != nil {
			return err
		}
		if better { // TestFreedTurnGoesToFollowerThatAnswers
			if got, err := s.queueForTurn(ctx, f.group, f.turns); got || err != nil {
				return err
			}
		}
		if err := sleep(ctx, time.Until(next)); err != nil {
			return err
		}
	}
}

// canDoBetter reports whether another Follower asks, and this one should get its turn.
func (t *turn) canDoBetter(ctx context.Context) (bool, error) {
	f, s := t.follower, t.session
	owners, _ := f.owners()
	if len(owners) == 1 || time.Since(f.startingAt) < unstartedFor {
		return false, nil
	}
	if asked, err := s.isAsked(ctx, f.group); !asked || err != nil {
		return false, err
	}
	alone, err := s.othersHold(ctx, f.group, aloneLock)
	if err != nil {
		return false, err
	}
	if alone == t.unableForAlone && time.Since(t.unableAt) < f.quiet { // all processes may refuse a dropped table for days
		return false, nil
	}
	if enough, err := t.outnumberAsker(ctx, owners, alone); !enough || err != nil {
		return false, err
	}
	able, err := t.passesChecks(ctx, owners, alone)
	if !able {
		t.unableAt, t.unableForAlone = time.Now(), alone
	}
	return able, err
}

// passesChecks is the costly part of canDoBetter: it checks the catalog, and probes the owners.
func (t *turn) passesChecks(ctx context.Context, owners []string, askerIsAlone bool) (bool, error) {
	err := t.catalog.checkAnew(ctx)
	if _, refused := errors.AsType[*setupError](err); refused || isLocked(err) {
		return false, nil
	}
	if err != nil || !askerIsAlone && t.catalog.refuses() {
		return false, err
	}
	if len(owners) == 0 { // the Follower is outside the cluster
		return true, nil
	}
	owners = reached(owners, t.follower.probeOwners(ctx))
	if len(owners) < 2 {
		return false, nil
	}
	return t.outnumberAsker(ctx, owners, askerIsAlone)
}

// outnumberAsker reports whether two of some URLs belong to other processes than the asker's. That is only required if the
// asker is alone: otherwise it returns true.
func (t *turn) outnumberAsker(ctx context.Context, urls []string, askerIsAlone bool) (bool, error) {
	if !askerIsAlone {
		return true, nil
	}
	if len(urls) != 2 {
		return len(urls) > 2, nil
	}
	for _, url := range urls {
		if asks, err := t.session.othersHold(ctx, t.follower.group, processLock(url)); asks || err != nil {
			return false, err
		}
	}
	return true, nil
}

// stepBack frees the turn and pauses, if other Followers wait. It reports whether it has done so.
func (t *turn) stepBack(ctx context.Context) (bool, error) {
	f, s := t.follower, t.session
	others := candidateLock
	if !s.candidate {
		others = answerLock
	}
	if waiting, err := s.othersHold(ctx, f.group, others); !waiting || err != nil {
		return false, err
	}
	if _, err := s.lock(ctx, f.group, "pg_advisory_unlock("+turnLock.key()+")"); err != nil {
		return false, err
	}
	return true, sleep(ctx, time.Duration(pauseTurns*float64(f.turns)))
}

// review is called regularly while the Follower follows. It checks the catalog and the server, and reports whether
// the Follower should give way to another one.
func (t *turn) review(ctx context.Context, q *queue) (giveWay bool, err error) {
	f, s := t.follower, t.session
	if err := t.catalog.recheck(ctx, q); err != nil {
		return false, err
	}
	if err := t.move.check(ctx, f, s); err != nil || f.group == "" {
		return false, err
	}
	if f.silence.Load() != nil { // in a quiet database, no batch would end it
		s.inBackground(func(ctx context.Context) { f.noteReach(f.probeOwners(ctx)) })
	}
	request := t.request()
	if !slices.Equal(request, t.held) {
		t.answeredAt = time.Time{}
	}
	if err := t.hold(ctx, request); err != nil || len(request) == 0 {
		return false, err
	}
	answered, err := s.othersHold(ctx, f.group, answerLock)
	switch {
	case !answered:
		t.answeredAt = time.Time{}
	case t.answeredAt.IsZero():
		t.answeredAt = time.Now()
	case time.Since(t.answeredAt) < answerTurns*f.turns:
	case slices.Contains(request, aloneLock):
		f.log.Warn("giving way to another follower, because this process reaches no peers: check its seeds and its network")
		return true, nil
	default:
		f.log.Info("giving way to another follower, which accepts all its tables")
		return true, nil
	}
	return false, err
}

// request returns the locks by which the Follower has to ask for a better one, or nil if it need not ask. askLock comes
// last, so that nobody answers half a request.
func (t *turn) request() []groupLock {
	if self, alone := t.follower.isAlone(); alone {
		return []groupLock{processLock(self), aloneLock, askLock}
	}
	if t.catalog.refuses() {
		return []groupLock{askLock}
	}
	return nil
}

// hold replaces the locks by which the session asks or answers.
func (t *turn) hold(ctx context.Context, locks []groupLock) error {
	if slices.Equal(locks, t.held) {
		return nil
	}
	var calls []string
	for _, l := range slices.Backward(t.held) {
		calls = append(calls, l.unshare())
	}
	for _, l := range locks {
		calls = append(calls, l.share())
	}
	t.held = locks
	return t.session.lockAll(ctx, t.follower.group, calls...)
}

// proven returns the caches for which a predecessor may give proofs.
func (t *turn) proven() []Cache {
	f := t.follower
	if owners, _ := f.owners(); len(owners) == 1 && !t.answeredAt.IsZero() {
		// Its removals have reached nobody, but the successor may still have this process in its ring, and accept a proof.
		return nil
	}
	unfollowed := t.catalog.unfollowed()
	return slices.DeleteFunc(slices.Clone(f.caches), func(c Cache) bool { return slices.Contains(unfollowed, c) })
}

// sleep waits for d, or returns the error of ctx.
func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
