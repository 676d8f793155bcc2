// Package consul keeps the peers of a peercache node up to date from a Consul catalog.
package consul

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/peercache/peercache"
	"golang.org/x/sync/errgroup"
)

// This file has the API. start.go gives the node its first list, register.go
// registers it, and watch.go queries the other instances. health.go,
// instances.go and view.go interpret the answers. absence.go warns if they lack
// this node.

const (
	defaultService = "peercache"

	// defaultTTL allows a process to pause for ten seconds, for garbage
	// collection or for lack of processor time, before its keys move to other
	// nodes. Requests do not wait that long for a dead process: they go to the
	// next owner after a third of a second.
	defaultTTL = 10 * time.Second

	// minTTL limits the requests of a process to its agent to one every third
	// of a second.
	minTTL = time.Second
)

// validService matches the names that can be part of a path in Consul's HTTP
// API. Consul's client does not escape them.
var validService = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)

var errLeft = errors.New("peercache: consul: the node has left the cluster")

// Options configures [Follow]. A nil *Options and the zero value of each field
// mean the defaults. Follow copies the options.
type Options struct {
	// Service is the name of the Consul service whose instances are the processes of the cluster. It has 1 to 64
	// characters from A-Z a-z 0-9 . _ -, and begins with a letter or a digit. Each cluster needs its own service.
	// Default "peercache".
	Service string

	// TTL is how long Consul considers this process healthy without a renewal. Follow renews every third of TTL.
	// Minimum 1 second, default 10 seconds.
	TTL time.Duration

	// Logger reports problems with Consul, and the recovery from them. Default slog.Default().
	Logger *slog.Logger
}

// Follow registers the process with the agent that client talks to, as an instance of a service with a health check. It
// watches the [healthy instances] by blocking queries, and passes each change to [peercache.Node.SetPeers]. When ctx
// ends, it deregisters the process, so that its peers know at once, and returns nil. That takes 6 seconds at most, even
// if Consul does not answer.
//
// Run only one Follow at a time for each node. To stop, end ctx, wait for Follow, and then call [peercache.Node.Leave].
//
// Wait for [peercache.Node.Ready] before you use the caches: until then, a Remove reaches no other process. Follow first asks
// Consul for the peers, so the node is ready after one request, or three if it is the first process. If Consul does not
// answer, the node is ready alone after 3 seconds, or 6 at worst: the README says what happens [while Consul is down].
// The node is always on its own list.
//
// The client determines the token, the namespace, the partition and TLS. The README has [the rules that the token
// needs]. The token must stay valid until Follow has returned. A query waits for up to 27 seconds, so the timeouts of
// the client and of a proxy before Consul must be at least 30 seconds.
//
// The client should talk to one agent. Behind a load balancer over several agents, a process that has stopped can stay
// listed for some seconds, and Removes fail meanwhile.
//
// Follow returns an error at once if node or client is nil, an option is out of range, or Join or Leave was called. It
// returns an error after those first requests if the node cannot listen at its URL, and later if the node leaves before
// ctx ends.
//
// [healthy instances]: https://github.com/peercache/peercache/blob/main/discovery/consul/README.md#which-instances-are-peers
// [the rules that the token needs]: https://github.com/peercache/peercache/blob/main/discovery/consul/README.md#acls
// [while Consul is down]: https://github.com/peercache/peercache/blob/main/discovery/consul/README.md#when-consul-is-down
func Follow(ctx context.Context, node *peercache.Node, client *api.Client, opts *Options) error {
	var o Options
	if opts != nil {
		o = *opts
	}
	if o.Service == "" {
		o.Service = defaultService
	}
	if o.TTL == 0 {
		o.TTL = defaultTTL
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	switch {
	case node == nil:
		return errors.New("peercache: consul: the node is nil")
	case client == nil:
		return errors.New("peercache: consul: the client is nil")
	case !validService.MatchString(o.Service):
		return fmt.Errorf("peercache: consul: Options.Service %q does not consist of 1 to 64 characters from A-Z a-z 0-9 . _ -", o.Service)
	case o.TTL < minTTL:
		return fmt.Errorf("peercache: consul: Options.TTL is %v, want at least %v", o.TTL, minTTL)
	}
	peers := node.Peers()
	if len(peers) == 0 {
		return errLeft
	}
	a := &absence{logger: o.Logger, url: node.Self().URL, patience: max(o.TTL, minAbsence)}
	w := newWatcher(node, client, o, a, peers)
	r, err := newRegistration(node, client, o, a, w.resync)
	if err != nil {
		return err
	}
	defer r.deregister(context.WithoutCancel(ctx))
	if err := start(ctx, node, w, r); err != nil {
		return err
	}

	loops, running := errgroup.WithContext(ctx)
	loops.Go(func() error { return r.run(running) })
	loops.Go(func() error { return w.follow(running) })
	return loops.Wait()
}

// sleep waits for d, or until ctx ends. It reports whether ctx is still active.
func sleep(ctx context.Context, d time.Duration) bool {
	if d <= 0 || ctx.Err() != nil {
		return ctx.Err() == nil
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}
