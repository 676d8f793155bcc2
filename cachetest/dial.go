package cachetest

import (
	"net/netip"

	"github.com/peercache/peercache"
)

// Dial returns a client of the cluster. It calls [peercache.Dial] with the URLs of all nodes, and fails the test if
// that fails. The client is closed at the end of the test.
//
// The nodes check credentials as in production. So create the cluster with [NewRegistryCluster], or with
// [NewClusterWith] and the same Secret that you pass here:
//
//	secret := []byte(rand.Text())
//	c := cachetest.NewClusterWith(t, 3, func(_ int, opts *peercache.NodeOptions) { opts.Secret = secret })
//	client := c.Dial(&peercache.NodeOptions{Secret: secret})
//
// opts may be nil. It is copied, and its Network is ignored.
func (c *Cluster) Dial(opts *peercache.NodeOptions) *peercache.Client {
	c.tb.Helper()
	var o peercache.NodeOptions
	if opts != nil {
		o = *opts
	}
	o.Network = c.clientHost().network()
	var urls []string
	for _, m := range c.all() {
		urls = append(urls, m.node.Self().URL)
	}
	client, err := peercache.Dial(c.tb.Context(), urls, &o)
	if err != nil {
		c.tb.Fatalf("cachetest: %v", err)
	}
	c.tb.Cleanup(func() { _ = client.Close() }) // never fails
	return client
}

// clientHost returns the host of all clients, whose address no node has.
func (c *Cluster) clientHost() *host {
	ip := netip.AddrFrom4([4]byte{127, 1, 0, 1})
	c.mu.Lock() // so that only one call adds the host
	defer c.mu.Unlock()
	if h := c.net.findHost(ip); h != nil {
		return h
	}
	return c.net.host(ip)
}

// findHost returns the host with an address, or nil.
func (n *network) findHost(ip netip.Addr) *host {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.hosts[ip]
}
