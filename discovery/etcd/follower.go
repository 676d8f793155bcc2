package etcd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/peercache/peercache"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// This file communicates with etcd. It runs sessions of list, register and
// watch, one after the other, on one goroutine.

const (
	// A call may take a third of the TTL, within these limits. An etcd that
	// elects a leader needs one to two seconds.
	minCallTimeout = time.Second
	maxCallTimeout = 3 * time.Second

	// revokeTimeout limits each of two attempts to remove the node's entry. It
	// is short because a process that stops has little time, and because the
	// lease expires in any case.
	revokeTimeout = time.Second

	// settleTime is how long a change waits for further ones. It has two
	// purposes. A deploy then causes few rings. And a node that registers
	// again, which takes three calls, is not dropped in between.
	settleTime = 200 * time.Millisecond

	// maxCheckInterval limits the time between two checks of the watch, which
	// is otherwise up to a TTL. It is below the five minutes after which etcd
	// forgets an unused token.
	maxCheckInterval = time.Minute

	// firstRetry is the delay after the second consecutive failure. Each
	// further failure doubles it. It is long enough to spare an etcd in
	// trouble, and too short to notice. After the first failure the retry is
	// immediate: a deleted entry must be written again before the other nodes
	// drop this one.
	firstRetry = 100 * time.Millisecond
)

var (
	errClientClosed = errors.New("peercache: etcd: the client was closed")
	errLeaseLost    = errors.New("the node's lease was lost")
	errEntryLost    = errors.New("the node's entry was deleted or lost its lease")
	errWatchEnded   = errors.New("the watch ended")
	errWatchSilent  = errors.New("the watch did not start in time")
)

// A permanentError is an error that a retry cannot cure: SetPeers has rejected
// the call, because the node has joined by gossip, has left or cannot listen.
type permanentError struct{ error }

// A follower is the state of one call of Follow. Only its goroutine uses it.
type follower struct {
	node   *peercache.Node
	client *clientv3.Client
	logger *slog.Logger
	prefix string
	key    string // of the node's entry
	value  string
	ttl    time.Duration

	peers         *peerList
	lease         *lease           // nil without a lease
	registered    bool             // whether the entry was ever written
	listed        bool             // whether etcd had the entry when it last answered
	warnings      warnings         // since the failures began
	failures      int              // consecutive sessions that ended early
	conflictLease clientv3.LeaseID // of another process with this URL, for which a warning was logged
	checkServer   sync.Once
}

// run follows etcd until ctx ends or a permanent error occurs.
func (f *follower) run(ctx context.Context) error {
	defer f.deregister(ctx)
	for ctx.Err() == nil {
		err := f.session(ctx)
		if err == nil || ctx.Err() != nil {
			f.failures = 0
			continue
		}
		if err := f.waitToRetry(ctx, err); err != nil {
			return err
		}
		reconnect(f.client)
	}
	return nil
}

// waitToRetry waits until the next attempt. It returns an error if a retry
// cannot help.
func (f *follower) waitToRetry(ctx context.Context, err error) error {
	if f.client.Ctx().Err() != nil {
		return errClientClosed
	}
	if len(f.peers.published) == 0 && len(f.node.Peers()) < 2 { // the very first query failed: the node works alone
		if rejected := f.publish(); rejected != nil {
			err = rejected
		}
	}
	if r, ok := errors.AsType[permanentError](err); ok {
		return r.error
	}
	if f.failures == 0 {
		f.warnings = make(warnings)
	}
	f.warnings.log(ctx, f.logger, warningFor(err, f.listed), err, "peer", f.peers.self.URL, "n", len(f.peers.published))
	select {
	case <-time.After(retryDelay(f.failures, f.ttl)):
	case <-ctx.Done():
	}
	f.failures++
	return nil
}

func (f *follower) callTimeout() time.Duration {
	return min(max(f.ttl/3, minCallTimeout), maxCallTimeout)
}

// retryDelay returns the delay before the next attempt: at most a third of the
// TTL. A call in progress takes up to another third. When etcd restarts, all
// leases begin a new TTL. So every process reaches it before its lease expires,
// and none is considered dead.
func retryDelay(failures int, ttl time.Duration) time.Duration {
	if failures == 0 {
		return 0
	}
	d := min(firstRetry<<min(failures-1, 16), ttl/3)
	return d/2 + rand.N(d/2)
}

// session lists, registers and watches until something fails. It returns nil
// if the watch has missed a change.
func (f *follower) session(ctx context.Context) error {
	ctx, end := context.WithCancel(ctx)
	defer end()
	list, err := f.list(ctx)
	if err == nil && f.isFirst(list.Kvs) {
		// Processes that start together all find nobody, and their Removes would reach nobody. Of any two that register and
		// then list, at least one sees the other. Other processes do not register first, because their port is not open yet,
		// and because they would take the entry of a running process with the same URL.
		if _, err := f.register(ctx, nil); err != nil {
			return fmt.Errorf("register: %w", err)
		}
		list, err = f.list(ctx)
	}
	if err != nil {
		return fmt.Errorf("list: %w", err)
	}
	own := f.own(list.Kvs)
	f.listed = own != nil
	if f.lease != nil && f.lease.isLost() {
		f.dropLease()
	}
	if f.registered && (f.lease == nil || own == nil) {
		// The cause of this loss may have removed the entries of other nodes
		// too. So do not drop missing nodes before they have had time to
		// register again. A process may need one TTL to notice that its lease
		// is lost, and two thirds of another to reach etcd.
		f.peers.keepUntil(time.Now().Add(2 * f.ttl))
	}
	f.peers.replace(list.Kvs)
	if err := f.publish(); err != nil {
		return err
	}
	written, err := f.register(ctx, own)
	if err != nil {
		return fmt.Errorf("register: %w", err)
	}
	f.listed = true
	f.checkServer.Do(func() { warnOfOldServer(ctx, f.client, f.logger) })
	changes, err := f.watch(ctx, end, list.Header.Revision+1)
	if err != nil {
		return err
	}
	if f.failures > 0 {
		f.logger.Info("peercache: etcd: connected again", "peer", f.peers.self.URL, "n", len(f.peers.published))
	}
	began := time.Now()
	err = f.follow(ctx, changes, revisionsOf(list.Kvs), written)
	if time.Since(began) > f.ttl { // a shorter session counts as a failure, for example if another program keeps deleting the entry
		f.failures = 0
	}
	return err
}

func (f *follower) list(ctx context.Context) (*clientv3.GetResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, f.callTimeout())
	defer cancel()
	return f.client.Get(ctx, f.prefix, clientv3.WithPrefix())
}

// isFirst reports whether the node has no list yet, and no process of its cluster is listed.
func (f *follower) isFirst(list []*mvccpb.KeyValue) bool {
	if len(f.peers.published) > 0 || f.own(list) != nil {
		return false
	}
	f.peers.replace(list)
	return !f.peers.hasOthers()
}

// own returns the node's own entry, or nil if it is not listed.
func (f *follower) own(list []*mvccpb.KeyValue) *mvccpb.KeyValue {
	for _, kv := range list {
		if string(kv.Key) == f.key {
			return kv
		}
	}
	return nil
}

// publish passes the known peers to the node.
func (f *follower) publish() error {
	if err := f.node.SetPeers(f.peers.peers(time.Now())...); err != nil {
		return permanentError{err}
	}
	return nil
}

// register writes the node's entry unless it exists. It returns the revision of
// the write, or 0.
func (f *follower) register(ctx context.Context, own *mvccpb.KeyValue) (int64, error) {
	if f.lease != nil && f.lease.bound && own != nil && own.Lease != 0 {
		f.checkConflict(own)
		return 0, nil
	}
	ctx, cancel := context.WithTimeout(ctx, f.callTimeout())
	defer cancel()
	written, err := f.write(ctx)
	if errors.Is(err, rpctypes.ErrLeaseNotFound) { // the lease was revoked, which also deleted the entry
		f.dropLease()
		return f.write(ctx)
	}
	return written, err
}

// write writes the node's entry, with a new lease if there is none. It writes
// unconditionally, and so takes over an entry that an earlier process left at
// this URL. That detaches the entry from its old lease, whose end then does not
// delete it (TestNodesWithSameURLKeepTheEntry).
func (f *follower) write(ctx context.Context) (revision int64, err error) {
	if f.lease == nil {
		if f.lease, err = grantLease(ctx, f.client, f.ttl); err != nil {
			return 0, fmt.Errorf("lease: %w", err)
		}
		f.ttl = f.lease.ttl
	}
	put, err := f.client.Put(ctx, f.key, f.value, clientv3.WithLease(f.lease.id))
	if err != nil {
		return 0, err
	}
	f.lease.bound, f.registered = true, true
	return put.Header.Revision, nil
}

func (f *follower) dropLease() {
	f.lease.stop()
	f.lease = nil
}

// checkConflict logs a warning if another process has registered this node's
// URL. It does not overwrite that entry, because both processes would then
// overwrite each other forever. When the other process leaves, its entry
// disappears, and this node registers again.
func (f *follower) checkConflict(own *mvccpb.KeyValue) {
	id := clientv3.LeaseID(own.Lease)
	if id == f.lease.id || id == f.conflictLease {
		return
	}
	f.conflictLease = id
	f.logger.Warn("peercache: etcd: another process has registered with this node's URL", "peer", f.peers.self.URL)
}

// watch starts a watch for changes from revision on. end ends ctx.
func (f *follower) watch(ctx context.Context, end func(), revision int64) (clientv3.WatchChan, error) {
	// Watch returns only when etcd has confirmed it, however long that takes.
	limit := time.AfterFunc(f.callTimeout(), end)
	// Without this, a member of etcd that is cut off from the others would be
	// silent forever.
	changes := f.client.Watch(clientv3.WithRequireLeader(ctx), f.prefix, clientv3.WithPrefix(), clientv3.WithRev(revision))
	if !limit.Stop() {
		return nil, errWatchSilent
	}
	return changes, nil
}

// follow publishes changes until something fails or the watch has missed one.
// written is the revision at which this session wrote the node's entry, or 0.
func (f *follower) follow(ctx context.Context, changes clientv3.WatchChan, seen revisions, written int64) error {
	// Jitter prevents processes that started together from checking together.
	interval := min(f.ttl, maxCheckInterval)
	check := time.NewTicker(interval - rand.N(interval/4))
	defer check.Stop()
	var settled, released <-chan time.Time
	if held := time.Until(f.peers.keepEnd); held > 0 {
		released = time.After(held)
	}
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-check.C:
			if missed, err := f.missed(ctx, seen); missed || err != nil {
				return err
			}
		case <-f.lease.ended:
			f.dropLease()
			f.listed = false
			return errLeaseLost
		case change, open := <-changes:
			if !open {
				return errWatchEnded
			}
			if err := change.Err(); err != nil { // for example, missed revisions were compacted
				return fmt.Errorf("watch: %w", err)
			}
			seen.apply(change.Events)
			if err := f.apply(change.Events, written); err != nil {
				return err
			}
			if settled == nil && len(change.Events) > 0 {
				settled = time.After(settleTime)
			}
		case <-settled:
			settled = nil
			if err := f.publish(); err != nil {
				return err
			}
		case <-released:
			released = nil
			if err := f.publish(); err != nil {
				return err
			}
		}
	}
}

// missed reports whether etcd has other entries than the watch has shown. A
// watch is silent if its member of etcd is frozen, if its connection is dead,
// or if etcd was restored from a backup. With 200 nodes and the default TTL,
// etcd answers about 23 of these reads a second.
func (f *follower) missed(ctx context.Context, seen revisions) (bool, error) {
	var list *clientv3.GetResponse
	err := twice(ctx, f.callTimeout(), func(ctx context.Context) (err error) {
		list, err = f.client.Get(ctx, f.prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
		return err
	})
	if err != nil {
		return false, fmt.Errorf("list: %w", err)
	}
	if f.listed = f.own(list.Kvs) != nil; !f.listed {
		return true, errEntryLost
	}
	return !maps.Equal(seen, revisionsOf(list.Kvs)), nil
}

// apply applies events to the list of peers. It returns an error if the node's
// own entry is gone or has no lease.
func (f *follower) apply(events []*clientv3.Event, written int64) error {
	for _, e := range events {
		key := string(e.Kv.Key)
		gone := e.Type == clientv3.EventTypeDelete
		switch {
		case key != f.key && gone:
			f.peers.remove(key)
		case key != f.key:
			f.peers.put(key, e.Kv.Value)
		case e.Kv.ModRevision <= written: // this session's write, or an earlier event
		case gone || e.Kv.Lease == 0:
			f.listed = !gone
			return errEntryLost
		default:
			f.checkConflict(e.Kv)
		}
	}
	return nil
}

// deregister revokes the lease. That deletes the entry, unless another process
// has taken it over.
func (f *follower) deregister(ctx context.Context) {
	if f.lease == nil {
		return
	}
	id := f.lease.id
	f.dropLease()
	if f.client.Ctx().Err() != nil { // Follow returns that error; calls would only be retried
		return
	}
	err := twice(context.WithoutCancel(ctx), revokeTimeout, func(ctx context.Context) error {
		_, err := f.client.Revoke(ctx, id)
		return err
	})
	if err != nil && !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		f.logger.Warn("peercache: etcd: cannot deregister; the node stays listed until its lease expires", "peer", f.peers.self.URL, "err", err)
	}
}
