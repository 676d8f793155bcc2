// Package consul keeps the peers of a peercache node up to date from a Consul catalog.
//
// Each process of a cluster calls [Follow], which registers the process as an instance of a Consul
// service and makes the service's healthy instances the node's peers.
package consul

import (
	"cmp"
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

// This file contains Follow, which first gives the node an initial peer list (start.go) and then
// runs two loops. The registration loop keeps this process registered with the Consul agent
// (register.go). The watcher loop queries Consul for the other processes, and passes them to the
// node (watch.go). Both loops report to a monitor that warns if this process is registered but
// Consul does not list it (absence.go).

const (
	defaultService = "peercache"

	// defaultTTL lets a process pause for ten seconds, for garbage collection or for lack of CPU
	// time, before its keys move to other nodes. Requests do not wait that long for a dead process:
	// they fail over to the key's next owner after a third of a second.
	defaultTTL = 10 * time.Second

	// minTTL limits the load on the agent. A process sends three heartbeats per TTL, and thus at
	// most three per second.
	minTTL = time.Second
)

// validService matches the service names that are safe to use in a URL path of Consul's HTTP API.
// Consul's client does not escape them.
var validService = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)

var errLeft = errors.New("peercache: consul: the node has left the cluster")

// Options configures [Follow]. A nil *Options, or the zero value of a field, selects the default.
// Follow copies the options.
type Options struct {
	// Service is the name of the Consul service whose instances are the processes of the cluster.
	// Each cluster needs its own service. The name has 1 to 64 characters from A-Z a-z 0-9 . _ -,
	// and begins with a letter or a digit. Default "peercache".
	Service string

	// TTL is how long Consul considers this process healthy without a heartbeat. Follow sends a
	// heartbeat every third of TTL. Minimum 1 second, default 10 seconds.
	TTL time.Duration

	// Logger reports problems with Consul, and the recovery from them. Default slog.Default().
	Logger *slog.Logger
}

// logger returns the logger for one message. A program may replace the default logger at any time.
func (o *Options) logger() *slog.Logger { return cmp.Or(o.Logger, slog.Default()) }

// Follow registers this process with Consul, and keeps the peers of node up to date until ctx ends.
//
// It registers the process with the agent that client talks to, as an instance of a service with a
// health check. It watches the service's [healthy instances], and passes each change to
// [peercache.Node.SetPeers]. The node is always on its own peer list. Unrelated health checks, and
// instances that are not peercache processes, are ignored.
//
// Wait for [peercache.Node.Ready] before you use the caches: until then, a Remove reaches no other
// process. If Consul does not answer, the node becomes ready without peers after 3 seconds, or 6 at
// worst. If all processes start at once, even a ready process can miss Removes for a few tenths of
// a second.
//
// To stop, cancel ctx, wait for Follow to return, and then call [peercache.Node.Leave]. When ctx
// ends, Follow deregisters the process and returns nil, within 6 seconds even if Consul does not
// answer. Run only one Follow at a time for each node.
//
// Follow returns an error:
//
//   - at once, if node or client is nil, an option is out of range, or Join or Leave was called;
//   - after its first requests to Consul, if the node cannot listen at its URL;
//   - later, if the node leaves the cluster before ctx ends.
//
// Follow logs failures of Consul, and retries. The README describes what happens
// [while Consul is down] and [when it loses its data]. In both cases, Removes can fail or miss
// processes.
//
// The client's configuration determines the token, the namespace, the partition and TLS. The token
// needs [these rules]: if it cannot read all machines, the cluster can split silently. If the token
// expires before Follow returns, the process cannot deregister, which can make all Removes fail.
//
// The timeouts of the client, and of any proxy in front of Consul, must be at least 30 seconds. The
// client should talk to a single agent. Behind a load balancer, a stopped process can stay listed
// for some seconds, and Removes fail during that time.
//
// [healthy instances]: https://github.com/peercache/peercache/blob/main/discovery/consul/README.md#which-instances-are-peers
// [these rules]: https://github.com/peercache/peercache/blob/main/discovery/consul/README.md#acls
// [when it loses its data]: https://github.com/peercache/peercache/blob/main/discovery/consul/README.md#when-consul-loses-its-data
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
	if len(peers) == 0 { // the list is empty only after Leave
		return errLeft
	}
	absence := &absenceMonitor{
		logger:      o.logger,
		url:         node.Self().URL,
		gracePeriod: max(o.TTL, minGracePeriod),
	}
	w := newWatcher(node, client, o, absence, peers)
	r, err := newRegistration(node, client, o, absence, w.resync)
	if err != nil {
		return err
	}
	defer r.deregister(context.WithoutCancel(ctx))
	if err := start(ctx, node, w, r); err != nil {
		return err
	}

	// If the node leaves, one of the loops fails, and that cancels the other.
	loops, loopCtx := errgroup.WithContext(ctx)
	loops.Go(func() error { return r.run(loopCtx) })
	loops.Go(func() error { return w.follow(loopCtx) })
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
