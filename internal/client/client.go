// Package client is the machinery behind peercache.Client: it has a member of a cluster make invalidations for a program
// that is no member. contacts.go finds that member, and internal/node/clientserver.go is the member's side.
package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/peercache/peercache/internal/base/workgroup"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// MaxBytes bounds the requests that a client has under way, by [wire.Remove.Cost]. Further calls wait. It is enough for 256
// calls with few keys, or for 200,000 short keys (arbitrary).
const MaxBytes = 16 << 20

// MaxContacts is how many members an answer names to a client. That is enough to find one after a zone has failed, and adds
// about 500 bytes (arbitrary).
const MaxContacts = 16

// A Client sends invalidations to a cluster. Its methods are safe for concurrent use.
type Client struct {
	work         *workgroup.Group // of the connections; Close stops it
	contacts     *contacts
	ownTransport *http.Transport     // nil if the user has passed one
	room         *semaphore.Weighted // of MaxBytes
}

// New returns a client of the members at some normalized URLs. It does no I/O. If roundTripper is nil, the client makes its
// own, which connects by dial.
func New(
	urls []string, cluster string, secrets *transport.Secrets,
	roundTripper http.RoundTripper, dial func(ctx context.Context, network, addr string) (net.Conn, error),
) *Client {
	c := &Client{work: workgroup.New(store.ErrClosed), room: semaphore.NewWeighted(MaxBytes)}
	if roundTripper == nil {
		c.ownTransport = transport.NewClientRoundTripper(dial)
		roundTripper = c.ownTransport
	}
	open := c.work.Context()
	c.contacts = &contacts{given: urls, open: open, requests: transport.NewForClient(cluster, transport.Config{
		Secrets: secrets, RoundTripper: roundTripper, OwnsConnections: c.ownTransport != nil, Context: open, Go: c.work.Go,
	})}
	return c
}

// Reach returns nil when a member has accepted the client.
func (c *Client) Reach(ctx context.Context) error {
	_, err := c.contacts.ask(ctx, &wire.Request{Op: &wire.Request_Members{Members: new(wire.Members)}})
	return err
}

// Close closes the connections, and makes running and later calls fail.
func (c *Client) Close() {
	c.work.Stop()
	c.work.Wait()
	if c.ownTransport != nil {
		c.ownTransport.CloseIdleConnections()
	}
}

// Send sends the requests of one call at the same time, so that they share the wait for a silent member. It returns an
// [*invalidation.UnacknowledgedError] only if a member has taken each of them, because that error tells the caller not to retry.
func (c *Client) Send(ctx context.Context, cache string, removes ...*wire.Remove) error {
	if c.work.Context().Err() != nil {
		return store.ErrClosed
	}
	if err := wire.CheckCacheName(cache); err != nil {
		return err
	}
	var mu sync.Mutex // guards silent
	silent := make(map[string]error)
	sending, ctx := errgroup.WithContext(ctx)
	for _, remove := range removes {
		cost := min(remove.Cost(), MaxBytes)
		if err := c.room.Acquire(ctx, cost); err != nil {
			return cmp.Or(sending.Wait(), unconfirmed(cache, err))
		}
		sending.Go(func() error {
			defer c.room.Release(cost)
			removal, err := c.send(ctx, cache, remove)
			mu.Lock()
			defer mu.Unlock()
			for _, member := range removal.GetUnacknowledged() {
				silent[member.GetUrl()] = errors.New(member.GetText())
			}
			return err
		})
	}
	if err := sending.Wait(); err != nil || len(silent) == 0 {
		return err
	}
	return &invalidation.UnacknowledgedError{Peers: silent}
}

// send has a member make one invalidation.
func (c *Client) send(ctx context.Context, cache string, remove *wire.Remove) (*wire.Removal, error) {
	resp, err := c.contacts.ask(ctx, &wire.Request{Cache: cache, Op: &wire.Request_Remove{Remove: remove}})
	switch {
	case errors.Is(err, store.ErrClosed):
		return nil, store.ErrClosed
	case err != nil:
		return nil, unconfirmed(cache, err)
	case resp.GetStatus() == wire.Status_UNKNOWN_CACHE:
		return nil, fmt.Errorf("peercache: no member has a cache named %q: use the name that the service passes to New", cache)
	}
	return resp.GetRemoval(), nil
}

func unconfirmed(cache string, cause error) error {
	return fmt.Errorf("peercache: the removal from cache %q is not confirmed: %w", cache, cause)
}
