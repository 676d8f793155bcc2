package membership

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/membership/gossipnet"
)

const (
	// seedsAtOnce is how many addresses a scan connects to at the same time, for a name
	// may stand for hundreds. A dead one takes 2 s, which is the whole scan.
	seedsAtOnce = 32

	// fewExchanges is with how many addresses a scan exchanges member lists at the same time, and with how many
	// addresses of names in all. One list names all members, and has 70 kB with 200. Three allow for
	// processes that have only just started themselves.
	fewExchanges = 3
)

// A scan tries the seeds once.
type scan struct {
	gossip     *Gossip
	connecting chan struct{} // room for seedsAtOnce
	exchanging chan struct{} // room for fewExchanges
	exchanges  atomic.Int32  // that have succeeded
}

// An outcome is that of a scan, or of one address in it.
type outcome struct {
	reached string // the address, if member lists were exchanged with it; "" for a scan
	silent  bool   // an address or a name server has neither answered nor refused
	err     error

	// These are set only for a scan.
	listsSelf   bool // a seed has this process's IP address
	lookUpFails bool // the name server has given an error other than "no such name", or no answer in time
}

// trySeeds tries every seed once, each as soon as it is looked up, and calls reachedOne with each address
// with which it has exchanged member lists.
func (g *Gossip) trySeeds(ctx context.Context, seeds []Seed, reachedOne func(addr string)) (all outcome) {
	ctx, cancel := context.WithTimeout(ctx, seedsTimeout)
	defer cancel()
	r := &scan{gossip: g, connecting: make(chan struct{}, seedsAtOnce), exchanging: make(chan struct{}, fewExchanges)}
	results := make(chan outcome)
	found := g.lookUp(ctx, seeds)
	var addrs []string
	pendingLookUps := len(seeds)
	for waiting := len(seeds); waiting > 0; waiting-- {
		select {
		case f := <-found:
			f.isTaken = true
			dns, ok := errors.AsType[*net.DNSError](f.err)
			pendingLookUps--
			all.listsSelf = all.listsSelf || slices.ContainsFunc(f.addrs, g.isOwn)
			all.lookUpFails = all.lookUpFails || f.err != nil && !isAbsent(f.err)
			unknown := g.notKnown(f.addrs, addrs)
			all.add(outcome{silent: ok && dns.IsTimeout || ctx.Err() != nil, err: f.err})
			g.warnOfLoopback(unknown)
			addrs = append(addrs, unknown...)
			waiting += len(unknown)
			many := len(addrs) > fewExchanges
			rand.Shuffle(len(unknown), func(i, j int) { unknown[i], unknown[j] = unknown[j], unknown[i] })
			for _, addr := range unknown {
				g.run(func() {
					select {
					case results <- r.try(ctx, addr, many, len(f.addrs) > 1):
					case <-ctx.Done(): // trySeeds has returned
					}
				})
			}
		case one := <-results:
			all.add(one)
			if one.reached != "" {
				reachedOne(one.reached)
			}
		case <-ctx.Done():
			all.add(outcome{silent: true, err: ctx.Err()})
			if pendingLookUps > 0 {
				all.lookUpFails = true
				all.add(outcome{err: errLookupPending})
			}
			return all
		case <-g.ctx.Done():
			return outcome{err: errStopped}
		}
	}
	return all
}

func (o *outcome) add(other outcome) {
	o.silent, o.err = o.silent || other.silent, errors.Join(o.err, other.err)
}

// try exchanges member lists with an address, unless that has become needless. If it is one of many, it has to answer
// before it gets a turn: dead addresses would use up all turns. ofName says that its seed has other addresses too.
func (r *scan) try(ctx context.Context, addr string, many, ofName bool) outcome {
	g := r.gossip
	needless := func() bool {
		return slices.Contains(g.members.addrs(), addr) || ofName && r.exchanges.Load() >= fewExchanges
	}
	if many {
		r.connecting <- struct{}{}
		defer func() { <-r.connecting }()
		if ctx.Err() != nil || needless() {
			return outcome{silent: ctx.Err() != nil, err: ctx.Err()}
		}
		began := time.Now()
		conn, err := g.sockets.DialTimeout(addr, streamTimeout)
		if err != nil {
			return g.failure(addr, began, fmt.Errorf("peercache: gossip with %s: %w", addr, joinCause(err)))
		}
		_ = conn.Close()
		r.exchanging <- struct{}{}
		defer func() { <-r.exchanging }()
		if needless() {
			return outcome{}
		}
	}
	began := time.Now()
	if _, err := g.join([]string{addr}); err != nil {
		return g.failure(addr, began, err)
	}
	if g.Alone() { // it was this process, at another address than it advertises
		return outcome{}
	}
	r.exchanges.Add(1)
	return outcome{reached: addr}
}

// failure returns the outcome of an attempt that has failed. An address is silent if members may be there that this
// process does not reach yet. That excludes an address of the other IP version that fails at once: names often
// have one that the machine cannot use.
func (g *Gossip) failure(addr string, began time.Time, err error) outcome {
	to, unusable := gossipnet.ParseAddr(addr)
	usable := unusable == nil && (to.Addr().Is4() == g.sockets.Addr().Addr().Is4() || time.Since(began) > streamTimeout/2)
	return outcome{silent: usable && gossipnet.AnswerIn(err) == nil, err: err}
}
