package peercache

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/membership"
	"github.com/peercache/peercache/internal/report"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/verify"
	"github.com/peercache/peercache/internal/wire"
)

// The figures that package status shows. It has no access to the fields of a node, and asks through
// package report.

func init() { report.Of = func(node any) report.Source { return node.(*Node).reporter } }

// maxReported bounds how many caches a report has, the first ones by name (arbitrary; each takes 1 kB,
// and at most 28 kB more with keys).
const maxReported = 256

// maxErrorText bounds the text of a loader's error in a report, as in other answers to peers.
const maxErrorText = 1 << 10

// A nodeReport is the first part of the answer to a wire.Report, each other one is a cacheReport.
type nodeReport struct {
	report.Node
	Stats NodeStats
}

type cacheReport struct {
	Name       string
	Stats      Stats
	HotKeys    []report.HotKey `json:",omitempty"`
	Mismatched [][]byte        `json:",omitempty"` // keys, the latest first; long ones are shortened
}

// A reporter is a node as package status sees it, here or through a peer.
type reporter struct {
	self       membership.Member
	current    *currentRing
	roster     *roster
	discovery  *discovery
	senders    *senders
	caches     *engine.Caches
	verifierOf func(cache string) *verify.Verifier
	peers      func() []Peer
	figures    func(keys bool) []any
}

// Members implements [report.Source].
func (p *reporter) Members() (all []report.Member) {
	r := p.current.load()
	states := map[wire.State]report.State{wire.State_JOINING: report.Joining, wire.State_ACTIVE: report.Active, wire.State_LEAVING: report.Leaving}
	known := make(map[string]bool)
	for _, m := range p.roster.list() {
		known[m.GetUrl()] = true
		all = append(all, report.Member{URL: m.GetUrl(), Zone: m.GetZone(), State: states[m.GetState()], Share: r.Table.Share(m.GetUrl())})
	}
	if !known[p.self.URL] {
		self := report.Member{URL: p.self.URL, Zone: p.self.Zone, State: report.Alone}
		if r.Stage.HasStoppedAnswering() {
			self.State = report.Left
		}
		all = append(all, self)
	}
	if g := p.discovery.gossiping(); g != nil {
		for url, ago := range g.Failed() {
			if !known[url] {
				all = append(all, report.Member{URL: url, State: report.Failed, FailedFor: ago})
			}
		}
	}
	slices.SortFunc(all, func(a, b report.Member) int { return cmp.Compare(a.URL, b.URL) })
	return all
}

// Owners implements [report.Source].
func (p *reporter) Owners(cache, key string) []string {
	c := p.caches.Find(cache)
	if c == nil {
		return nil
	}
	return c.Holders(key)
}

// Report implements [report.Source].
func (p *reporter) Report(ctx context.Context, url string, q report.Question) ([][]byte, error) {
	req := &wire.Request{Cache: q.Cache, Op: &wire.Request_Report{Report: &wire.Report{Key: []byte(q.Key), HotKeys: q.Keys, Verify: q.Verify}}}
	if url == p.self.URL {
		resp := p.answer(req)
		return reportParts(resp, resp.Err())
	}
	resp, err := p.senders.transport().Call(ctx, url, req)
	_, refused := errors.AsType[*wire.RefusedError](err)
	isPeer := func(peer Peer) bool { return peer.URL == url }
	if err != nil && !refused && !slices.ContainsFunc(p.peers(), isPeer) {
		err = transport.WithCure(err) // peers have been reached before; this one may never be
	}
	return reportParts(resp, err)
}

// reportParts returns the parts of the answer to a wire.Report.
func reportParts(resp *wire.Response, err error) ([][]byte, error) {
	if resp.GetStatus() == wire.Status_UNKNOWN_CACHE {
		return nil, report.ErrNoCache
	}
	return resp.GetReport(), err
}

// answer answers a wire.Report.
func (p *reporter) answer(req *wire.Request) *wire.Response {
	return answerReport(req.GetReport(), p.caches.Find(req.GetCache()), p.verifierOf(req.GetCache()), p.figures)
}

// answerReport answers with the figures of a process, or with the state of a key in the cache c. c and its verifier are nil if
// the process has no cache of the name.
func answerReport(q *wire.Report, c *engine.Cache, verifier *verify.Verifier, figures func(keys bool) []any) *wire.Response {
	var parts []any
	switch key := string(q.GetKey()); {
	case key == "":
		parts = figures(q.GetHotKeys())
	case c == nil || verifier == nil:
		return &wire.Response{Status: wire.Status_UNKNOWN_CACHE}
	case q.GetVerify():
		parts = append(parts, verifyKey(verifier, key))
	default:
		parts = append(parts, c.Describe(key))
	}
	resp := new(wire.Response)
	for _, part := range parts {
		b, err := json.Marshal(part)
		if err != nil { // never: the parts have numbers, strings and lists
			return &wire.Response{Status: wire.Status_BAD_REQUEST, Text: err.Error()}
		}
		resp.Report = append(resp.Report, b)
	}
	return resp
}

// verifyKey compares the entry of a key with the origin. It ends early if the cache is closed.
func verifyKey(v *verify.Verifier, key string) report.Check {
	ctx, cancel := context.WithTimeout(context.Background(), report.VerifyTime)
	defer cancel()
	result, err := v.VerifyKey(ctx, key)
	switch {
	case err == nil:
		return report.Check{Result: result}
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return report.Check{Result: result, Error: "the load has not ended within " + report.VerifyTime.String()}
	default:
		text, _, _ := strings.Cut(wire.ShortenIn(err.Error(), key), "\n") // without the stack of a panic
		return report.Check{Result: result, Error: cmp.Or(text[:min(len(text), maxErrorText)], "the load has failed")}
	}
}

// figures returns the parts of a report: a nodeReport, and a cacheReport for each cache.
func (n *Node) figures(keys bool) []any {
	about := nodeReport{
		Node: report.Node{
			Boot:     fmt.Sprintf("%016x", n.self.Boot),
			Age:      time.Duration(clock.Now() - n.made),
			NotAsked: n.senders.transport().Avoided(),
			Events:   n.events.List(),
		},
		Stats: n.Stats(),
	}
	for _, b := range n.invalidations.Backlogs() {
		about.Unacknowledged = append(about.Unacknowledged, report.Backlog(b))
	}
	var caches []reportedCache
	for c := range n.Caches() {
		caches = append(caches, c.(reportedCache))
	}
	return reportOf(about, caches, keys)
}

// A reportedCache is a *Cache of some type.
type reportedCache interface {
	AnyCache
	ownCore() *engine.Cache
}

func (c *Cache[V]) ownCore() *engine.Cache { return c.core }

// reportOf returns the parts of the report of a process with some caches.
func reportOf(about nodeReport, caches []reportedCache, keys bool) []any {
	parts := []any{about}
	for _, c := range caches[:min(len(caches), maxReported)] {
		part := cacheReport{Name: c.Name(), Stats: c.Stats()}
		if keys {
			part.HotKeys = c.ownCore().HotKeys()
			for _, key := range verifierOf(c).Mismatched() {
				part.Mismatched = append(part.Mismatched, []byte(wire.Shorten(key)))
			}
		}
		parts = append(parts, part)
	}
	return parts
}
