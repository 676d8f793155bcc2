package peercache

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// Simulated processes. Each has a real store, real flights and a real invalidation protocol. It
// puts its messages into a bag, and a schedule takes them out in any order, twice or never.
// schedule_test.go says what is done to the processes, and what must hold.

// A process is a cluster as a cache sees it. Its messages end in the bag of the simulation.
type process struct {
	sim    *simulation
	slot   int // of its URL; a process that restarts has the same
	url    string
	boot   uint64
	inv    *invalidation.Protocol
	engine *engine
	moves  *rebalancer
	ring   atomic.Pointer[ring]
	life   context.Context
	end    context.CancelCauseFunc
	work   sync.WaitGroup

	// Only changed by the schedule's goroutine.
	side   int  // messages pass among processes of one side
	paused bool // it receives no messages and does nothing
	late   bool // it was paused for long, and has not noticed yet
	dead   atomic.Bool

	mu     sync.Mutex // guards the fields below
	knows  slots      // the members that it knows, itself among them
	broken slots      // the peers whose circuit breakers are open
}

// slots are a set of processes.
type slots uint8

func (s slots) has(i int) bool { return s>>i&1 != 0 }

func only(i int) slots { return 1 << i }

const maxProcesses = 4

func slotURL(i int) string { return fmt.Sprintf("http://127.0.0.1:%d", 8001+i) }

// slotTables are the tables of all sets of processes. Building one takes longer than a schedule.
var slotTables = sync.OnceValue(func() (tables [1 << maxProcesses]*consistenthash.Table) {
	for set := range tables {
		var nodes []consistenthash.Node
		for i := range maxProcesses {
			if slots(set).has(i) {
				nodes = append(nodes, consistenthash.Node{ID: slotURL(i), Weight: 1})
			}
		}
		tables[set] = consistenthash.New(nodes)
	}
	return tables
})

func newProcess(s *simulation, i int, boot uint64) *process {
	p := &process{sim: s, slot: i, url: slotURL(i), boot: boot, knows: only(i)}
	p.life, p.end = context.WithCancelCause(context.Background())
	p.inv = invalidation.New(p, p.url, boot)
	if s.maxLogEntries > 0 {
		p.limitLog(s.maxLogEntries)
	}
	p.see(only(i))
	e := &engine{name: "c", seed: consistenthash.Seed("c"), opts: s.opts, node: p}
	e.admission = admission{max: e.opts.MaxLoads, start: func(c *call) { go e.call(c) }, overload: e.overload, standsIn: e.isStandIn}
	e.loader = func(_ context.Context, keys []string) []loaded { return []loaded{p.load(keys[0])} }
	if s.decodes {
		e.decode = func(bytes string) (any, error) { return bytes, nil }
	}
	e.store = newStore(e.seed, e.opts, p)
	e.useReplicas()
	p.engine = e
	p.moves = newRebalancer(p, func() []*engine { return []*engine{e} })
	return p
}

// see gives the process the ring of a set.
func (p *process) see(set slots) {
	defer func(prev *ring) {
		if prev != nil {
			p.moves.ringChanged(prev.table)
		}
	}(p.ring.Load())
	r := &ring{version: 1, table: slotTables()[set], url: p.url}
	r.self = slices.IndexFunc(r.table.Nodes(), func(n consistenthash.Node) bool { return n.ID == p.url })
	if prev := p.ring.Load(); prev != nil {
		r.version = prev.version + 1
		r.recent = append(r.recent, recentTable{prev.table, prev.self, clock.After(clock.Now(), graceWindow)})
		r.recent = append(r.recent, prev.recent[:min(len(prev.recent), maxRecent-1)]...)
	}
	p.ring.Store(r)
}

func (p *process) view() *ring                      { return p.ring.Load() }
func (p *process) views() *atomic.Pointer[ring]     { return &p.ring }
func (p *process) refresh(context.Context) *ring    { return p.view() }
func (p *process) protocol() *invalidation.Protocol { return p.inv }
func (p *process) lifetime() context.Context        { return p.life }
func (p *process) healthy(string) bool              { return true }
func (p *process) roundTrip(string) time.Duration   { return 0 }
func (p *process) pending(string) int32             { return 0 }
func (p *process) mover() *rebalancer               { return p.moves }
func (p *process) countFailover(bool, int)          {}
func (p *process) unregister(*engine)               {}
func (p *process) AllowsUnverified() bool           { return true }
func (p *process) Counts(string, uint64) bool       { return true }
func (p *process) Context() context.Context         { return p.life }
func (p *process) log() *slog.Logger                { return slog.New(slog.DiscardHandler) }
func (p *process) ForgetTombstones(before int64)    { p.engine.store.pruneTombstones(before) }

// Apply applies an invalidation to the cache.
func (p *process) Apply(i *invalidation.Invalidation) {
	if p.engine != nil && i.Cache == p.engine.name {
		p.engine.store.apply(i)
	}
}

// Departed implements the fault forgetsSyncedPeers. A peer that has left is no recipient, however
// recently it has synced.
func (p *process) Departed(peer string) (at int64, left bool) {
	return clock.Now(), p.sim.fault == forgetsSyncedPeers && !p.known().has(p.sim.slotOf(peer))
}

// DropAll empties the cache, unless that is the fault.
func (p *process) DropAll() {
	if p.sim.fault != keepsAll {
		p.engine.store.drop()
	}
}

func (p *process) known() slots {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.knows
}

func (p *process) learn(set slots) {
	p.inv.SetMembers(p.others(set))
	p.mu.Lock()
	defer p.mu.Unlock()
	p.knows = set
}

// others returns the URLs of the other processes of a set.
func (p *process) others(set slots) (urls []string) {
	for i := range maxProcesses {
		if i != p.slot && set.has(i) {
			urls = append(urls, slotURL(i))
		}
	}
	return urls
}

// told returns the recipients of the process's invalidations, and the process itself.
func (p *process) told() (set slots) {
	set = only(p.slot)
	for _, url := range p.inv.Recipients().Peers {
		set |= only(p.sim.slotOf(url))
	}
	return set
}

func (p *process) Alive(boot uint64) bool {
	known := p.known()
	return slices.ContainsFunc(p.sim.all(), func(o *process) bool { return o.boot == boot && known.has(o.slot) })
}

func (p *process) admit(peer string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.broken.has(p.sim.slotOf(peer))
}

func (p *process) Go(f func()) bool { return p.background(f) }

func (p *process) background(f func()) bool {
	if p.life.Err() != nil {
		return false
	}
	p.work.Go(f)
	return true
}

// An exchange is a query on its way. Once it has started, only the schedule's goroutine uses it.
type exchange struct {
	q      *transport.Query
	seen   []bool // the keys that are answered
	from   *process
	number int
	left   int
	ended  bool
}

func (x *exchange) end(err error) {
	if !x.ended {
		x.ended = true
		x.q.Asker.End(err)
	}
}

func (x *exchange) answer(i int, a transport.Answer) {
	if x.ended || x.seen[i] {
		return
	}
	x.seen[i] = true
	a.Came = clock.Now()
	x.q.Asker.Answer(i, &a)
	if x.left--; x.left == 0 {
		x.end(nil)
	}
}

func (p *process) ask(peer string, q *transport.Query) {
	s := p.sim
	horizon, _ := p.inv.Horizon(0)
	get := &wire.Get{Keys: make([][]byte, len(q.Keys)), MinVersions: q.Extra().MinVersions, CachedOnly: q.CachedOnly}
	for i, key := range q.Keys {
		get.Keys[i] = []byte(key)
	}
	if s.fault == sendsNoHorizon {
		horizon = nil
	}
	if s.fault == sendsNoMinVersions {
		get.MinVersions = nil
	}
	s.mu.Lock()
	ended := s.over || p.dead.Load()
	x := &exchange{q: q, from: p, number: len(s.exchanges), left: len(q.Keys), seen: make([]bool, len(q.Keys))}
	if !ended {
		s.exchanges = append(s.exchanges, x)
	}
	s.mu.Unlock()
	if ended {
		q.Asker.End(errLeft)
		return
	}
	s.put(&message{
		kind: "get", from: p, to: s.slotOf(peer), order: x.number,
		deliver: func(at *process) { at.serveGet(x, get, invalidation.ParseVersionVector(horizon)) },
		fail:    func() { x.end(errNoAnswer) },
	})
}

// serveGet does what a connection's reader does with a request for keys.
func (p *process) serveGet(x *exchange, get *wire.Get, horizon invalidation.VersionVector) {
	s := p.sim
	reply := func(i int, answer func()) {
		deliver := func(*process) { answer() }
		if p.dead.Load() { // the connection breaks
			deliver = func(*process) { x.end(errNoAnswer) }
		}
		s.put(&message{
			kind: "answer", from: p, to: x.from.slot, only: x.from, order: x.number*maxScheduleKeys + i,
			deliver: deliver,
			fail:    func() { x.end(errNoAnswer) },
		})
	}
	if !p.inv.Covers(horizon) {
		p.inv.SyncSoon(x.from.url)
	}
	if !p.inv.Covers(horizon) || p.inv.Fence().IsUp() {
		reply(0, func() { x.end(wire.StatusError(wire.Status_BEHIND, "")) })
		return
	}
	q := &transport.Get{Keys: get.GetKeys(), MinVersions: get.GetMinVersions(), CachedOnly: get.GetCachedOnly()}
	p.engine.takeHints(q)
	var b started
	watching := replying(func(f *flight, i int) {
		a := answerOf(&f.outcome, clock.Now())
		reply(i, func() { x.answer(i, a) })
	})
	for i, key := range get.GetKeys() {
		if hit := make([]transport.Answer, 1); len(q.MinVersions) == 0 && x.number%2 == 0 { // as if it was in a group
			if p.engine.answerHits([]string{string(key)}, hit); hit[0].TTL > 0 {
				reply(i, func() { x.answer(i, hit[0]) })
				continue
			}
		}
		a, load := p.engine.answer(wire.String(key), q, &b)
		if load != nil {
			load.watch(watching, i)
			continue
		}
		reply(i, func() { x.answer(i, a) })
	}
	p.engine.run(p.life, &b)
}

type replying func(f *flight, i int)

func (a replying) flightEnded(f *flight, i int) { a(f, i) }

// A result is how a call ended.
type result struct {
	resp *wire.Response
	err  error
}

// version returns the version of a value as it travels to a process.
func (s *simulation) version(w *wire.VersionVector, to *process, key []byte) *wire.VersionVector {
	if s.fault == ignoresVersions {
		return to.engine.store.version(string(key)).ToWire()
	}
	return w
}

// Call sends a request other than a Get, for the protocol and for the engine.
func (p *process) Call(ctx context.Context, peer string, req *wire.Request) (*wire.Response, error) {
	s := p.sim
	results := make(chan result, 1)
	end := func(r result) bool {
		select {
		case results <- r:
			return ctx.Err() == nil
		default: // it has ended
			return false
		}
	}
	kind, fenced := "call", false
	switch op := req.GetOp().(type) {
	case *wire.Request_Set:
		kind = "set"
		if horizon, _ := p.inv.Horizon(0); s.fault != sendsNoHorizon {
			req.Horizon = horizon
		}
	case *wire.Request_Sync:
		kind, fenced = "sync", p.inv.Fence().IsUp()
		if s.fault == syncsNothing {
			return &wire.Response{Sync: &wire.SyncResponse{Applied: op.Sync.GetApplied()}}, nil
		}
	case *wire.Request_Peek:
		kind = "peek"
		if horizon, _ := p.inv.Horizon(0); s.fault != sendsNoHorizon {
			req.Horizon = horizon
		}
	case *wire.Request_Push:
		kind = "push"
	case *wire.Request_Invalidate:
		kind = "invalidate"
		if s.fault == sendsOnce && !s.firstTime(p, peer, op.Invalidate) {
			return &wire.Response{}, nil
		}
	}
	s.put(&message{
		kind: kind, from: p, to: s.slotOf(peer),
		deliver: func(at *process) {
			for _, entry := range req.GetPush().GetEntries() {
				entry.Version = s.version(entry.GetVersion(), at, entry.GetKey())
			}
			answered := clock.Now()
			resp := at.serve(req, p.url)
			if s.fault == hashesAlike {
				resp.Members = nil
			}
			if synced := resp.GetSync(); s.fault == omitsOutOfOrder && synced != nil {
				applied := invalidation.ParseVersionVector(synced.GetApplied())
				synced.Invalidations = slices.DeleteFunc(synced.GetInvalidations(), func(r *wire.Invalidation) bool { return r.GetSeq() > applied.Of(r.GetBoot()) })
			}
			s.put(&message{
				kind: kind + " answered", from: at, to: p.slot, only: p,
				deliver: func(*process) {
					for _, a := range resp.GetAnswers() {
						a.Version = s.version(a.GetVersion(), p, req.GetPeek().GetKeys()[a.GetIndex()])
					}
					err := wire.StatusError(resp.GetStatus(), resp.GetText())
					if end(result{resp, err}) && fenced && len(resp.GetMembers()) == 0 {
						s.mu.Lock()
						s.answers[[2]*process{p, at}] = answered
						s.mu.Unlock()
					}
				},
				fail: func() { end(result{nil, errNoAnswer}) },
			})
		},
		fail: func() { end(result{nil, errNoAnswer}) },
	})
	select {
	case r := <-results:
		return r.resp, r.err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (p *process) call(ctx context.Context, peer string, req *wire.Request) (*wire.Response, error) {
	return p.Call(ctx, peer, req)
}

// serve answers a request other than a Get, as a session does.
func (p *process) serve(req *wire.Request, peer string) *wire.Response {
	switch req.GetOp().(type) {
	case *wire.Request_Invalidate, *wire.Request_Sync:
		return p.inv.Serve(req, peer)
	default:
		return p.engine.serveEntries(req, invalidation.ParseVersionVector(req.GetHorizon()), peer)
	}
}

var errNoAnswer = errors.New("the peer does not answer")

// A loading is a call of the loader. The schedule decides when it reads the origin, and when it
// returns.
type loading struct {
	by   *process
	key  string
	read bool
	it   item
	err  error
	done chan struct{}
}

func (p *process) load(key string) loaded {
	s := p.sim
	l := &loading{by: p, key: key, done: make(chan struct{})}
	s.mu.Lock()
	over := s.over || p.dead.Load()
	if !over {
		s.begun = append(s.begun, l)
	}
	s.mu.Unlock()
	if over {
		return loaded{err: errLeft}
	}
	<-l.done
	return loaded{item: l.it, err: l.err}
}

// A message is delivered to the process that is at the slot by then.
type message struct {
	kind    string
	from    *process
	to      int
	only    *process // the process that the answer is for; nil for requests
	order   int      // among others that were sent in the same step
	deliver func(at *process)
	fail    func() // tells the sender of a request that it failed
}

// A simulation is a set of processes, and the messages between them.
type simulation struct {
	opts          Options
	decodes       bool
	maxLogEntries int
	fault         fault
	rng           *rand.Rand

	// Only used by the schedule's goroutine.
	bag   []*message
	loads []*loading
	held  map[*flight]*process // by a fault that keeps superseded flights

	mu        sync.Mutex // guards the fields below
	processes []*process // by slot
	sent      []*message // in this step
	begun     []*loading // in this step
	exchanges []*exchange
	told      map[string]bool       // invalidations that were sent, by firstTime
	answers   map[[2]*process]int64 // when the second process last answered a sync of the first, whose fence was up
	over      bool
}

func newSimulation(seed uint64, broken fault) *simulation {
	const long = 10 * time.Hour // longer than any schedule
	replicas := int(seed % 3)
	return &simulation{
		opts:    (&Options{CopyTTL: long, MaxTTL: long, LoadTimeout: long, Replicas: replicas}).withDefaults(),
		fault:   broken,
		rng:     rand.New(rand.NewPCG(seed, 0)),
		told:    make(map[string]bool),
		answers: make(map[[2]*process]int64),
		held:    make(map[*flight]*process),
	}
}

func (s *simulation) slotOf(url string) int { return int(url[len(url)-1]-'0') - 1 }

func (s *simulation) put(m *message) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sent = append(s.sent, m)
}

func (s *simulation) all() []*process {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.processes)
}

// firstTime reports whether a process sends an invalidation to a peer for the first time.
func (s *simulation) firstTime(p *process, peer string, op *wire.Invalidate) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	first := false
	for _, r := range op.GetInvalidations() {
		name := fmt.Sprint(p.boot, peer, r.GetSeq())
		first = first || !s.told[name]
		s.told[name] = true
	}
	return first
}

// settle waits until nothing moves, and takes the messages that were sent. It sorts them, so that
// the order in which goroutines ran does not matter.
func (s *simulation) settle() {
	synctest.Wait()
	s.mu.Lock()
	sent, begun := s.sent, s.begun
	s.sent, s.begun = nil, nil
	s.mu.Unlock()
	slices.SortStableFunc(sent, func(a, b *message) int {
		return cmp.Or(cmp.Compare(a.kind, b.kind), cmp.Compare(a.from.slot, b.from.slot), cmp.Compare(a.to, b.to), cmp.Compare(a.order, b.order))
	})
	slices.SortStableFunc(begun, func(a, b *loading) int {
		return cmp.Or(cmp.Compare(a.by.slot, b.by.slot), cmp.Compare(a.key, b.key))
	})
	s.bag = append(s.bag, sent...)
	s.loads = append(s.loads, begun...)
	for _, p := range s.processes {
		p.late = p.late && !p.inv.Fence().IsUp()
		if !p.paused && !p.late { // it runs
			p.runsUntil(clock.Never)
		}
	}
	s.harm()
}

// sleep lets time pass without delivering messages.
func (s *simulation) sleep(d time.Duration) { time.Sleep(d) }

// takes reports whether a message can be delivered now, and whether it ever can.
func (s *simulation) takes(m *message) (now, ever bool) {
	at := s.processes[m.to]
	if m.only != nil && m.only != at {
		return false, false
	}
	return !at.paused, at.side == m.from.side || m.from.dead.Load()
}

// pass delivers a message, or makes it fail if it can no longer be delivered.
func (s *simulation) pass(m *message) {
	if _, ever := s.takes(m); !ever {
		m.fail()
		return
	}
	m.deliver(s.processes[m.to])
}

// kill ends a process without notice.
func (s *simulation) kill(p *process) {
	s.mu.Lock()
	p.dead.Store(true)
	exchanges := slices.Clone(s.exchanges)
	s.mu.Unlock()
	p.inv.Stop()
	p.end(errLeft)
	for _, x := range exchanges {
		if x.from == p {
			x.end(errLeft)
		}
	}
	s.loads = slices.DeleteFunc(s.loads, func(l *loading) bool {
		if l.by == p {
			l.err = errLeft
			close(l.done)
		}
		return l.by == p
	})
	p.engine.close()
}
