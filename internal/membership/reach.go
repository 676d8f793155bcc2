package membership

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/wire"
)

// This file warns the operator when a process and its peers cannot reach each other at their URLs.
//
// Such a fault is easy to miss. All processes of a service run the same program, so they may all have
// the same configuration mistake. Each of them then becomes ready and loads every key itself, and no
// peer is in a position to report the mistake. So each process regularly checks its own reachability.

const (
	// firstReachCheckDelay is the time from entering the cluster to the first check. It allows for a
	// server that starts a moment late.
	firstReachCheckDelay = 2 * time.Second

	// reachRetryDelay is the time from a failed or inconclusive check to the next. Only the second
	// failure in a row causes a warning, because a peer may just be restarting. A configuration
	// mistake is thus logged after 5 to 9 seconds.
	reachRetryDelay = 3 * time.Second

	// While checks succeed, the time between them doubles up to maxReachInterval. They never stop,
	// because a server may reach its connection limit later, or a certificate may expire. The value
	// is arbitrary; a check costs two connections.
	maxReachInterval = time.Minute

	// maxReachPeers is how many peers one check asks. The value is arbitrary, and enough to get past
	// a dead peer.
	maxReachPeers = 3

	// reachTimeout limits each of the two parts of a check: asking the peers, and connecting to this
	// process's own URL. A peer that drops packets uses up 250 ms. An answer takes about ten round
	// trips, because it needs a connection in each direction. With round trips of 150 ms or more,
	// the warning that this process reaches no peer can therefore be false.
	reachTimeout = 1500 * time.Millisecond
)

// ErrUnknown is returned by a reachability check that cannot tell whether anything is wrong.
var ErrUnknown = errors.New("peercache: cannot tell whether peers can reach this node")

// A ReachabilityMonitor regularly checks whether this process and its peers can reach each other. It
// logs a warning if they cannot, and another message when they can again.
type ReachabilityMonitor struct {
	URL    string // this process's URL, for the log
	Logger *slog.Logger

	// Check makes one check. It returns a nil error if all is well, and [ErrUnknown] if it cannot
	// tell. Otherwise it returns the message to log, and an error with the cause and the fix.
	Check func(ctx context.Context) (message string, err error)

	// The remaining fields need no lock, because each check is scheduled by the previous one, and a
	// joinCheck uses them only before it calls Start.
	warnLimiter     clock.Limiter // allows one warning a minute
	interval        time.Duration // current time between successful checks
	lastCheckFailed bool
	hasWarned       bool // a fault was reported, and the recovery has not been logged yet
}

// Start schedules the checks, and returns. No goroutine runs between checks, only a timer.
//
// Each check is passed to run, which must start it on a goroutine. Once the process has left, ctx
// must end, and run must return false without starting anything, which stops the monitor.
func (r *ReachabilityMonitor) Start(ctx context.Context, run func(f func()) bool) {
	r.interval = firstReachCheckDelay
	r.schedule(ctx, r.interval, run)
}

// schedule runs the next check after wait, give or take an eighth. That check schedules another.
func (r *ReachabilityMonitor) schedule(ctx context.Context, wait time.Duration, run func(f func()) bool) {
	time.AfterFunc(wait-wait/8+rand.N(wait/4), func() {
		run(func() { r.schedule(ctx, r.checkOnce(ctx), run) })
	})
}

// checkOnce makes one check, logs its result if necessary, and returns the time until the next.
func (r *ReachabilityMonitor) checkOnce(ctx context.Context) time.Duration {
	message, err := r.Check(ctx)
	if errors.Is(err, ErrUnknown) || ctx.Err() != nil {
		r.lastCheckFailed = false
		return reachRetryDelay
	}
	if err == nil {
		r.lastCheckFailed, r.interval = false, min(2*r.interval, maxReachInterval)
		r.noteReachable()
		return r.interval
	}
	if r.lastCheckFailed {
		r.warn(message, "url", r.URL, "err", err)
	}
	r.lastCheckFailed = true
	return reachRetryDelay
}

// checkReachability is the Check function of a process that uses gossip. It asks peers to connect
// back to this process. Only if none gives a clear answer does it connect to its own URL, which is
// weaker evidence, because some machines cannot reach their own public address.
func (g *Gossip) checkReachability(ctx context.Context) (message string, err error) {
	self := g.members.self()
	if self.State != Active || g.members.yields() { // not in the ring, or another process has the URL
		return "", ErrUnknown
	}

	// Ask a few random peers. A probe in state Joining makes the peer connect back before it answers.
	peers := g.activePeers()
	rand.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
	probeCtx, cancel := context.WithTimeout(ctx, reachTimeout)
	defer cancel()
	var refusal, probeErr error
	answered := false
	for _, peer := range peers[:min(len(peers), maxReachPeers)] {
		_, err := g.host.Probe(probeCtx, peer, Joining)
		refused, ok := errors.AsType[*wire.RefusedError](err)
		switch {
		case err == nil:
			return "", nil
		case !ok: // the peer did not answer
			probeErr = err
		case refused.Status == wire.Status_UNREACHABLE:
			refusal = errors.New(refused.Text)
		default: // the peer answered, but did not say whether it reaches this process
			answered = true
		}
	}
	if refusal != nil {
		return "peercache: peers cannot reach this node at its URL, so they have to load its keys themselves", refusal
	}

	// No peer could tell. Find out which process answers at this process's URL.
	probeCtx, cancel = context.WithTimeout(ctx, reachTimeout)
	defer cancel()
	switch boot, err := findAnsweringProcess(probeCtx, g.host, self.URL, self.Boot); {
	case err != nil && len(peers) == 0:
		return "peercache: this node cannot reach itself at its URL, and has no peers yet that could try", err
	case err != nil:
		return "peercache: this node cannot reach itself at its URL, and no peer has confirmed that the URL works", err
	case boot != self.Boot:
		return "peercache: this node does not answer at its URL", errOtherProcess
	case !answered && probeErr != nil:
		return "peercache: this node cannot reach any of its peers at their URLs, so it is loading all keys itself", probeErr
	}
	return "", nil
}

var errOtherProcess = errors.New("another process answers there: give each process a URL of its own")

// warn logs a fault, at most once a minute.
func (r *ReachabilityMonitor) warn(message string, args ...any) {
	r.hasWarned = true
	if r.warnLimiter.Allow() {
		r.Logger.Warn(message, args...)
	}
}

// noteReachable records that this process and its peers reach each other. If a fault was reported
// before, it logs the recovery.
func (r *ReachabilityMonitor) noteReachable() {
	if r.hasWarned {
		r.hasWarned = false
		r.Logger.Info("peercache: this node is now reachable at its URL", "url", r.URL)
	}
}
