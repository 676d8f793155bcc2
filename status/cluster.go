package status

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/internal/report"
)

const (
	// askTimeout is how long a process may take to answer. A new connection to one that is 200 ms away
	// takes a second.
	askTimeout = 2 * time.Second

	// maxParts and maxPart bound the answer of a process: the reports of 256 caches and its own.
	maxParts = 257
	maxPart  = 64 << 10

	// maxText bounds each text of a report (arbitrary: URLs are shorter).
	maxText = 512
)

// A cluster has the reports of all processes. Its exported fields are the answer in JSON.
type cluster struct {
	OK        bool        // there are no problems
	Verdict   string      // the first problem and any slow processes, or that all is well
	Problems  []string    // the worst first
	Self      string      // URL of the process that answers
	Nodes     []node      // by URL
	HotKeys   []hotKey    `json:",omitempty"` // by cache, the hottest first; nil without Options.ShowKeys
	Freshness []freshness `json:",omitempty"` // by cache; only of those that Options.VerifyEvery has checked

	at     time.Time
	recent recent
}

// A node is a process of the cluster.
type node struct {
	report.Member
	Error      string        // why it did not report, "" if it did
	Took       time.Duration // until its answer came
	nodeReport               // empty if there is an error
	Caches     []cacheReport
}

// A nodeReport is the first part of a report, and each other part is a cacheReport.
type nodeReport struct {
	report.Node
	Stats peercache.NodeStats
}

type cacheReport struct {
	Name        string
	Version     string `json:",omitempty"` // as in peercache.Options
	NoLoader    bool   `json:",omitempty"`
	Stats       peercache.Stats
	HotKeys     []report.HotKey     `json:",omitempty"` // only while they travel: the cluster has those of all
	Mismatched  [][]byte            `json:",omitempty"` // keys; likewise
	LoaderCalls []report.LoaderCall `json:",omitempty"` // the latest; likewise
	RefusedAgo  time.Duration       `json:",omitempty"` // since a load was last turned away, 0 if none was; likewise

	answers float64 // per second, from the process's memory, since the last observation
}

// errFailed is the error of processes that are not asked. Gossip has found them dead.
var errFailed = errors.New("it has failed")

// askAll asks all members at the same time, and calls done for each.
func askAll(ctx context.Context, source report.Source, members []report.Member, q report.Question, done func(i int, parts [][]byte, err error)) {
	timeout := askTimeout
	if q.Verify {
		timeout += report.VerifyTime
	}
	var asked sync.WaitGroup
	for i, m := range members {
		if m.State == report.Failed {
			done(i, nil, errFailed)
			continue
		}
		asked.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			parts, err := source.Report(ctx, m.URL, q)
			if errors.Is(err, context.DeadlineExceeded) {
				err = errors.New("no answer within " + timeout.String())
			}
			done(i, parts, err)
		})
	}
	asked.Wait()
}

// collect asks all members for their reports, with or without keys.
func collect(ctx context.Context, source report.Source, keys bool) *cluster {
	members := source.Members()
	c := &cluster{Nodes: make([]node, len(members)), at: time.Now()}
	askAll(ctx, source, members, report.Question{Keys: keys}, func(i int, parts [][]byte, err error) {
		n := node{Member: members[i], Took: time.Since(c.at)}
		if err == nil {
			err = n.read(parts, keys)
		}
		if err != nil {
			n = node{Member: members[i], Error: reason(err)}
		}
		c.Nodes[i] = n
	})
	return c
}

// read takes over a report. It drops keys that the peer was not asked for.
func (n *node) read(parts [][]byte, keys bool) error {
	if len(parts) > maxParts {
		return errUnreadable
	}
	if err := decode(parts, 0, &n.nodeReport); err != nil {
		return err
	}
	n.Caches = make([]cacheReport, len(parts)-1)
	for i := range n.Caches {
		if err := decode(parts, i+1, &n.Caches[i]); err != nil {
			return err
		}
		n.Caches[i].Name, n.Caches[i].Version = clip(n.Caches[i].Name), clip(n.Caches[i].Version)
		if !keys {
			n.Caches[i].HotKeys, n.Caches[i].Mismatched = nil, nil
		}
	}
	return nil
}

var errUnreadable = errors.New("its report cannot be read: it may run another version of peercache")

// decode decodes one part of a report. It allocates a small multiple of the part's size.
func decode(parts [][]byte, i int, v any) error {
	if i >= len(parts) || len(parts[i]) > maxPart || json.Unmarshal(parts[i], v) != nil {
		return errUnreadable
	}
	return nil
}

// reason returns the text of a peer's error.
func reason(err error) string { return clip(strings.TrimPrefix(err.Error(), "peercache: ")) }

// clip shortens a text that a peer has sent.
func clip(text string) string { return strings.ToValidUTF8(text[:min(len(text), maxText)], "") }
