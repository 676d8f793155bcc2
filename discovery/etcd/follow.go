// Package etcd keeps the peers of a [peercache.Node] up to date with the help of etcd.
//
// [Follow] takes three steps:
//
//	list      all entries, and pass them to [peercache.Node.SetPeers]
//	register  the node's own entry, with a lease that is kept alive
//	watch     from the revision after the list
//
// After any failure it starts again with the list. The order matters: a process knows its peers before they know it and
// send requests. Only a process that finds no entry at its start registers at once and lists again, because other processes
// may be starting too.
//
// Only the membership comes from etcd, never a value. The cache itself detects which peers do not answer.
package etcd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/peercache/peercache"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// This file has the API. follower.go communicates with etcd, lease.go keeps the
// node's entry alive, peer_list.go interprets the entries, and warnings.go
// explains failures.

const (
	defaultPrefix = "/peercache/"

	// defaultTTL is how long a dead process stays listed. With a shorter one, a
	// busy process that pauses would look dead. The cache does not wait for the
	// TTL: it notices within a second that a peer does not answer.
	defaultTTL = 10 * time.Second
)

// Options configures [Follow]. A nil *Options and the zero value of each field
// mean the defaults. Follow copies the options.
type Options struct {
	// Prefix is the common prefix of the keys of all processes of the cluster. It must end in a slash. Clusters that
	// share an etcd need different prefixes; one may be inside another. Default "/peercache/".
	Prefix string

	// TTL is how long a process that died stays listed. It is rounded up to
	// whole seconds. etcd uses a longer one if its elections take longer.
	// Minimum 1 second, default 10 seconds.
	TTL time.Duration

	// Logger reports problems with etcd, and the recovery from them. Default slog.Default().
	Logger *slog.Logger
}

// Follow [registers] the process with etcd, and keeps the peers of node up to date until ctx ends. Then it removes the
// process from etcd, and returns nil. The node keeps its last list.
//
// Run only one Follow at a time for each node. To stop, end ctx, wait for Follow, and then call [peercache.Node.Leave].
//
// Wait for [peercache.Node.Ready] before you use the caches: until then, a Remove reaches no other process. The node is ready
// when etcd has listed the peers, or has failed to: the README says what happens [while etcd is down]. The node is always on
// its own list.
//
// Changes within about 0.2 seconds are applied together. If the process's entry is deleted or loses its lease, the process warns,
// and registers again at once. A malformed entry is ignored, with one warning for each value. Of two processes with the same
// URL, the later one is listed. The earlier process logs a warning, and is listed again when the later one leaves.
//
// Give the client all etcd servers as Endpoints, and set both DialKeepAliveTime and DialKeepAliveTimeout. The client
// drops a dead connection after their sum. Follow does not close the client.
//
// Prefer a client certificate to a password. After a restart of etcd, the logins of all processes can overload it until
// their leases expire.
//
// Follow returns an error only if a retry cannot help: node or client is nil, an option is out of range, the client was
// closed, or the node has called Join, has left or cannot listen at its URL.
//
// [registers]: https://github.com/peercache/peercache/blob/main/discovery/etcd/README.md#registration-shutdown-and-crashes
// [while etcd is down]: https://github.com/peercache/peercache/blob/main/discovery/etcd/README.md#when-etcd-is-down
func Follow(ctx context.Context, node *peercache.Node, client *clientv3.Client, opts *Options) error {
	f, err := newFollower(node, client, opts)
	if err != nil {
		return err
	}
	return f.run(ctx)
}

func newFollower(node *peercache.Node, client *clientv3.Client, opts *Options) (*follower, error) {
	var o Options
	if opts != nil {
		o = *opts
	}
	if o.Prefix == "" {
		o.Prefix = defaultPrefix
	}
	if o.TTL == 0 {
		o.TTL = defaultTTL
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	switch {
	case node == nil:
		return nil, errors.New("peercache: etcd: the node is nil")
	case client == nil:
		return nil, errors.New("peercache: etcd: the client is nil")
	case client.Ctx().Err() != nil:
		return nil, errClientClosed
	case !strings.HasSuffix(o.Prefix, "/"):
		// A missing slash is not added: "/a" and "/a/" in two places would look
		// like a mistake but work.
		return nil, fmt.Errorf("peercache: etcd: Options.Prefix %q does not end in a slash", o.Prefix)
	case o.TTL < time.Second:
		return nil, fmt.Errorf("peercache: etcd: Options.TTL %v is less than a second", o.TTL)
	}
	self := node.Self()
	value, err := encode(self)
	if err != nil {
		return nil, fmt.Errorf("peercache: etcd: %w", err)
	}
	return &follower{
		node:   node,
		client: client,
		logger: o.Logger,
		prefix: o.Prefix,
		key:    keyOf(o.Prefix, self.URL),
		value:  value,
		ttl:    (o.TTL + time.Second - 1).Truncate(time.Second),
		peers:  newPeerList(o.Prefix, self, o.Logger),
	}, nil
}
