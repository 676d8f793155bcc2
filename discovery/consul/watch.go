package consul

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/peercache/peercache"
)

// This file queries Consul for the instances of the service. The handling of
// indexes and rates follows "Blocking Queries" in the documentation of Consul's
// HTTP API.

const (
	// queryTime is how long a query waits for a change. If an agent disappears
	// without closing its connection, that is noticed after queryTime, a
	// sixteenth of it, and answerTimeout.
	//
	// With that sixteenth, a query ends within 30 seconds, which is a common timeout of proxies. Otherwise each quiet
	// query would count as an outage (TestProxyWithTimeoutOf30SecondsCausesNoOutage).
	queryTime = 25 * time.Second

	// answerTimeout is the additional time for the answer itself: agents ask
	// the servers, which may be electing a leader.
	answerTimeout = 10 * time.Second

	// maxRetry is the longest delay after a failed query. After an outage, a
	// process may therefore miss changes for that long.
	maxRetry = 10 * time.Second

	// The first queryBurst queries may follow each other at once, later ones
	// every queryInterval. Without the limit, blocking queries that do not
	// block and services that change all the time would overload the servers.
	// With it, 200 processes send at most 100 queries a second.
	queryBurst    = 4
	queryInterval = 2 * time.Second

	// goodbyeInterval is how often the watcher looks for the goodbyes of peers
	// that it keeps. A peer closes its port 2 seconds after its goodbye.
	goodbyeInterval = time.Second
)

// errFiltered means that an answer does not list the whole cluster. If this
// process used it, it alone would drop the unlisted peers.
var errFiltered = errors.New("the client's token may not read all instances of the service")

// errStateLost is the reason for cancelling a waiting query.
var errStateLost = errors.New("the agent has lost its state")

// A watcher keeps the node's peers equal to the instances of the service. Only
// resync is safe for concurrent use.
type watcher struct {
	node      *peercache.Node
	health    *api.Health
	service   string
	instances instances
	view      *view
	outage    outage
	absence   *absence
	stateLost chan struct{} // buffered; a token means that Consul may have lost its state

	limiter  rateLimiter
	index    uint64 // for the next query; 0 makes it return at once
	doubtful bool   // Consul may have lost state since the last answer
	changed  bool   // the view differs from the node's peers
}

func newWatcher(node *peercache.Node, client *api.Client, o Options, a *absence, peers []peercache.Peer) *watcher {
	return &watcher{
		node:      node,
		health:    client.Health(),
		service:   o.Service,
		instances: instances{logger: o.Logger},
		view:      newView(node.Self(), peers, node.HasJustLeft),
		outage:    outage{logger: o.Logger, problem: "cannot look up the peers", maxWait: maxRetry},
		absence:   a,
		stateLost: make(chan struct{}, 1),
	}
}

// resync cancels a waiting query, and makes the next one return the current
// list.
//
// An agent that has lost its state starts counting indexes again. A query with
// an old index would wait until the agent has passed that index. The restart of
// the agent is not visible: if the connection breaks, the transport repeats the
// query to the restarted agent.
func (w *watcher) resync() {
	select {
	case w.stateLost <- struct{}{}:
	default:
	}
}

// follow updates the node's peers from Consul until ctx ends or the node
// leaves.
func (w *watcher) follow(ctx context.Context) error {
	for due := time.Now().Add(w.limiter.next(time.Now())); sleep(ctx, min(time.Until(due), goodbyeInterval)); {
		if !time.Now().Before(due) {
			if _, err := w.lookUp(ctx, w.wait()); err != nil && ctx.Err() == nil && !errors.Is(err, errStateLost) {
				sleep(ctx, w.outage.failed(err))
			}
			due = time.Now().Add(w.limiter.next(time.Now()))
		}
		if hasDropped := w.view.dropLeavers(time.Now()); hasDropped || w.changed {
			if err := w.publish(); err != nil && ctx.Err() == nil {
				return err
			}
		}
	}
	return nil
}

// wait returns how long the next query may wait for a change in Consul. The
// view changes without one if a peer that it keeps expires, or says goodbye.
func (w *watcher) wait() time.Duration {
	if w.view.keepsPeers() {
		return goodbyeInterval
	}
	return queryTime
}

// lookUp queries Consul and updates the view. It returns the number of healthy
// nodes in the answer.
func (w *watcher) lookUp(ctx context.Context, wait time.Duration) (listed int, err error) {
	entries, answered, err := w.query(ctx, w.index, wait)
	if err != nil {
		// The index may have lost its meaning together with the server that
		// sent it. Without an index, the first answer after an outage comes
		// at once.
		w.index, w.doubtful = 0, true
		if !errors.Is(err, errStateLost) {
			w.absence.unknown()
		}
		return 0, err
	}
	w.outage.succeeded()
	doubtful := w.doubtful || 0 < answered && answered < w.index
	w.index, w.doubtful = nextIndex(w.index, answered), false

	peers := w.instances.peers(entries)
	if _, ok := peers[w.view.self.URL]; ok {
		w.absence.listed()
	} else {
		w.absence.missing(entries, time.Now())
	}
	changed, kept := w.view.update(peers, doubtful, time.Now())
	w.changed = w.changed || changed
	if kept > 0 {
		w.outage.logger.Warn("peercache: consul: peers vanished together; keeping those that say no goodbye, because Consul may have lost its state",
			"n", kept, "for", keepMissing)
	}
	return len(peers), nil
}

// query returns all instances and the index of the answer. If index is not 0,
// it waits for a later one, or until wait has passed.
func (w *watcher) query(ctx context.Context, index uint64, wait time.Duration) ([]*api.ServiceEntry, uint64, error) {
	within := answerTimeout
	if index > 0 {
		within += wait + wait/16 // Consul may add a sixteenth as jitter
	}
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	ctx, cancelCause := context.WithCancelCause(ctx)
	var waits sync.WaitGroup
	defer waits.Wait()
	defer cancelCause(nil)
	waits.Go(func() {
		select {
		case <-w.stateLost:
			cancelCause(errStateLost)
		case <-ctx.Done():
		}
	})
	q := &api.QueryOptions{WaitIndex: index, WaitTime: wait}
	entries, meta, err := w.health.Service(w.service, "", false, q.WithContext(ctx))
	if errors.Is(context.Cause(ctx), errStateLost) { // an answer may be older than the loss
		return nil, 0, errStateLost
	}
	if err != nil {
		return nil, 0, err
	}
	if meta.ResultsFilteredByACLs {
		return nil, 0, errFiltered
	}
	return entries, meta.LastIndex, nil
}

// nextIndex returns the index for the query after an answer.
//
//   - 0, which does not wait, if the index went backwards, for example because
//     the servers restored a snapshot.
//   - Otherwise at least 1, because some releases answer 0 although they must
//     not.
func nextIndex(asked, answered uint64) uint64 {
	if answered < asked {
		return 0
	}
	return max(answered, 1)
}

// publish passes the view to the node.
func (w *watcher) publish() error {
	w.changed = false
	peers := w.view.peers()
	if err := w.node.SetPeers(peers...); err != nil {
		return fmt.Errorf("peercache: consul: %w", err)
	}
	w.outage.logger.Debug("peercache: consul: new peers", "n", len(peers))
	return nil
}

// A rateLimiter allows queryBurst events at once, and then one every
// queryInterval. It is the generic cell rate algorithm (ITU-T I.371). The zero
// value is ready to use.
type rateLimiter struct{ due time.Time }

// next returns how long the next event has to wait.
func (p *rateLimiter) next(now time.Time) time.Duration {
	if earliest := now.Add(-(queryBurst - 1) * queryInterval); p.due.Before(earliest) {
		p.due = earliest
	}
	wait := p.due.Sub(now)
	p.due = p.due.Add(queryInterval)
	return max(wait, 0)
}
