package membership

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/peercache/peercache/internal/address"
)

// DefaultPort is the port of gossip, unless another is chosen.
const DefaultPort = "7946"

// seedsTimeout bounds a scan of the seeds, such as the one that Enter waits for, and each later look-up.
const seedsTimeout = 2 * time.Second

// A Seed is the host and port of another process's gossip.
type Seed struct{ host, port string }

func (s Seed) String() string { return net.JoinHostPort(s.host, s.port) }

func (s Seed) isName() bool {
	_, err := netip.ParseAddr(s.host)
	return err != nil
}

// ParseSeeds parses seeds of the form host:port, or host for the [DefaultPort].
func ParseSeeds(seeds []string) ([]Seed, error) {
	parsed := make([]Seed, 0, len(seeds))
	for _, s := range seeds {
		host, port, err := net.SplitHostPort(s)
		if err != nil { // no port, perhaps
			host, port = s, DefaultPort
			if strings.HasPrefix(s, "[") && strings.HasSuffix(s, "]") {
				host = s[1 : len(s)-1]
			}
			if _, ipErr := netip.ParseAddr(host); ipErr != nil && (host != s || strings.ContainsAny(host, ":[]")) {
				return nil, notAddress(s)
			}
		}
		if host == "" || strings.ContainsAny(host, "/ @") {
			return nil, notAddress(s)
		}
		if p, err := strconv.ParseUint(port, 10, 16); err != nil || p == 0 {
			return nil, fmt.Errorf("peercache: seed %q: its port is not 1 to 65535", s)
		}
		parsed = append(parsed, Seed{host, port})
	}
	return parsed, nil
}

func notAddress(seed string) error {
	if seed == "" { // to ignore it would let a process whose variable is missing run alone
		return errors.New(`peercache: seed "" is not a host:port: is its variable unset? To start the first process of a cluster, pass no seed, ` +
			"as strings.Fields does for an empty text")
	}
	return fmt.Errorf("peercache: seed %q is not a host:port: seeds are addresses of NodeOptions.Gossip of other nodes, such as 10.0.0.5:7946", seed)
}

// warnOfLoopback warns once if this process is on a loopback address and one of addrs is not.
func (g *Gossip) warnOfLoopback(addrs []string) {
	self := g.members.self().URL
	u, err := url.Parse(self)
	if err != nil || !address.IsLoopback(u.Hostname()) && !g.sockets.Addr().Addr().IsLoopback() {
		return
	}
	for _, addr := range addrs {
		if ap, err := netip.ParseAddrPort(addr); err == nil && !ap.Addr().IsLoopback() && !g.loopbackLogged.Swap(true) {
			g.logger.Warn("peercache: other machines cannot reach this node: it has a loopback address, unlike its seed: "+
				"use an address of this machine", "url", self, "gossip", g.Addr(), "seed", addr)
		}
	}
}

// A lookedUp has the addresses of a seed.
type lookedUp struct {
	addrs []string
	err   error
}

// lookUp looks up all seeds at the same time, and sends one result for each as it comes: a
// name server that does not answer delays no other seed.
func (g *Gossip) lookUp(ctx context.Context, seeds []Seed) <-chan lookedUp {
	found := make(chan lookedUp, len(seeds)) // room for all, also if the caller is gone
	for _, seed := range seeds {
		g.run(func() {
			var f lookedUp
			ips, err := g.resolve(ctx, seed.host)
			for _, ip := range ips {
				f.addrs = append(f.addrs, net.JoinHostPort(ip.String(), seed.port))
			}
			f.err = err
			found <- f
		})
	}
	return found
}

// lookUpAll returns the addresses of seeds that are not members of this cluster. The error
// says why some may be missing.
func (g *Gossip) lookUpAll(ctx context.Context, seeds []Seed) ([]string, error) {
	found := g.lookUp(ctx, seeds)
	var addrs []string
	var errs []error
	for range seeds {
		select {
		case f := <-found:
			addrs = append(addrs, g.notKnown(f.addrs, addrs)...)
			errs = append(errs, f.err)
		case <-ctx.Done(): // also after Stop, when nothing is looked up
			return addrs, errors.Join(append(errs, ctx.Err())...)
		}
	}
	return addrs, errors.Join(errs...)
}

// notKnown returns those of addrs that are neither members of this cluster nor among others.
func (g *Gossip) notKnown(addrs, others []string) []string {
	known := append(g.members.addrs(), g.Addr())
	var unknown []string
	for _, addr := range addrs {
		if !slices.Contains(known, addr) && !slices.Contains(others, addr) && !slices.Contains(unknown, addr) {
			unknown = append(unknown, addr)
		}
	}
	return unknown
}
