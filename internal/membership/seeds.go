package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/peercache/peercache/internal/base/address"
)

// DefaultPort is the port of gossip, unless another is chosen.
const DefaultPort = "7946"

// seedsTimeout bounds a scan of the seeds, such as the one that Enter waits for, and each later wait for look-ups.
const seedsTimeout = 2 * time.Second

// A Seed is the host and port of another process's gossip.
type Seed struct{ host, port string }

func (s Seed) String() string { return net.JoinHostPort(s.host, s.port) }

func (s Seed) isName() bool {
	_, err := netip.ParseAddr(s.host)
	return err != nil
}

// ParseSeeds parses seeds of the form host:port, or host for the [DefaultPort]. Each text may list several, separated by
// commas or white space.
func ParseSeeds(texts []string) ([]Seed, error) {
	var parsed []Seed
	for _, text := range texts {
		if at := strings.LastIndex(text, "@"); at >= 0 { // a password may stand before it, and may have separators
			return nil, notAddress("…" + text[at:])
		}
		seeds, err := parseList(text)
		if len(seeds) == 0 {
			// A text such as "," passes for one name, which never resolves. Programs that pass it must still start.
			whole, wholeErr := parseSeed(text)
			if wholeErr != nil {
				return nil, cmp.Or(err, wholeErr)
			}
			seeds = []Seed{whole}
		}
		parsed = append(parsed, seeds...)
	}
	return parsed, nil
}

func parseList(text string) (seeds []Seed, err error) {
	for part := range strings.FieldsSeq(strings.ReplaceAll(text, ",", " ")) {
		if strings.Trim(part, "0123456789") == "" { // a port that has lost its colon
			return nil, notAddress(text)
		}
		seed, err := parseSeed(part)
		if err != nil {
			return nil, err
		}
		seeds = append(seeds, seed)
	}
	return seeds, nil
}

func parseSeed(s string) (Seed, error) {
	host, port, err := net.SplitHostPort(s)
	if err != nil { // no port, perhaps
		host, port = s, DefaultPort
		if strings.HasPrefix(s, "[") && strings.HasSuffix(s, "]") {
			host = s[1 : len(s)-1]
		}
		if _, ipErr := netip.ParseAddr(host); ipErr != nil && (host != s || strings.ContainsAny(host, ":[]")) {
			return Seed{}, notAddress(s)
		}
	}
	if host == "" || strings.ContainsAny(host, "/ ") {
		return Seed{}, notAddress(s)
	}
	if p, err := strconv.ParseUint(port, 10, 16); err != nil || p == 0 {
		return Seed{}, fmt.Errorf("peercache: seed %q: its port is not 1 to 65535", s)
	}
	return Seed{host, port}, nil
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

// A lookup finds the addresses of a seed. It outlives the scan that has begun it, because each look-up takes 5 seconds while the first
// name server is down. A longer seedsTimeout would not do: Join would wait for the name server.
type lookup struct {
	done  chan struct{} // closed when addrs and err are set
	addrs []string
	err   error

	isTaken bool // a scan has used the answer, so the next scan asks again
}

var errLookupPending = errors.New("the name server has not answered yet")

// lookUp looks up all seeds at the same time, and sends each lookup when it is done, until ctx ends: a name server that does not
// answer delays no other seed. If an earlier scan has not waited for the answer of a seed, lookUp sends that answer.
//
// The receiver sets isTaken. That field and g.lookups need no lock, because one scan runs at a time.
func (g *Gossip) lookUp(ctx context.Context, seeds []Seed) <-chan *lookup {
	found := make(chan *lookup, len(seeds)) // room for all, also if the caller is gone
	for _, seed := range seeds {
		l := g.lookups[seed]
		if l == nil || l.isTaken {
			l = g.beginLookup(seed)
			g.lookups[seed] = l
		}
		g.run(func() {
			select {
			case <-l.done:
				found <- l
			case <-ctx.Done():
			}
		})
	}
	return found
}

// beginLookup asks the name server for a seed. If that takes longer than a scan, it asks once more and takes the first answer: the
// query may be lost, and a resolver repeats it only after 5 seconds (TestOneLostQueryDelaysJoinByOneScan).
func (g *Gossip) beginLookup(seed Seed) *lookup {
	l := &lookup{done: make(chan struct{})}
	ctx, cancel := context.WithTimeout(g.ctx, address.MaxLookup)
	var first sync.Once
	ask := func() {
		defer cancel()
		ips, err := g.resolve(ctx, seed.host)
		first.Do(func() {
			for _, ip := range ips {
				l.addrs = append(l.addrs, net.JoinHostPort(ip.String(), seed.port))
			}
			l.err = err
			close(l.done)
		})
	}
	g.run(ask)
	g.run(func() {
		if pause(ctx, seedsTimeout) {
			ask()
		}
	})
	return l
}

// lookUpAll returns the addresses of seeds that are neither members of this cluster nor among others, in random order. The error
// says why some may be missing.
func (g *Gossip) lookUpAll(seeds []Seed, others []string) ([]string, error) {
	ctx, cancel := context.WithTimeout(g.ctx, seedsTimeout)
	defer cancel()
	found := g.lookUp(ctx, seeds)
	var addrs []string
	var err error
	for waiting := len(seeds); waiting > 0; waiting-- {
		select {
		case l := <-found:
			l.isTaken = true
			addrs = append(addrs, l.addrs...)
			err = errors.Join(err, l.err)
		case <-ctx.Done(): // also after Stop, when nothing is looked up
			err = errors.Join(err, errLookupPending)
			waiting = 0
		}
	}
	addrs = g.notKnown(addrs, others)
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	return addrs, err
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
