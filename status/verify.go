package status

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/peercache/peercache/internal/report"
	"github.com/peercache/peercache/internal/wire"
)

// A verification says whether the processes hold the value that the origin has for a key.
type verification struct {
	Cache     string
	Key       string        `json:",omitempty"` // empty without Options.ShowKeys; shortened if it is long
	Result    report.Result // the worst of the processes'
	Summary   string        // a sentence or two
	Processes []check       // the owner first, then replicas
}

// A check is the answer of one process.
type check struct {
	URL    string
	Role   string // as of a holder
	Result report.Result
	Error  string `json:",omitempty"` // why the result is report.Unknown
}

var errCannotVerify = errors.New("it holds the key, and runs a release of peercache that cannot verify it")

// verify has each process that holds a key load it again. It asks all, because any of them may have a copy.
func (h *handler) verify(ctx context.Context, cache, name string) (*verification, error) {
	if err := checkKey(name); err != nil {
		return nil, err
	}
	owners := h.source.Owners(cache, name)
	members := slices.DeleteFunc(h.source.Members(), func(m report.Member) bool { return m.State == report.Failed })
	sortOwnersFirst(members, owners)
	v := &verification{Cache: cache, Processes: make([]check, len(members))}
	if h.opts.ShowKeys {
		v.Key = wire.Shorten(name)
	}
	askAll(ctx, h.source, members, report.Question{Cache: cache, Key: name, Verify: true}, func(i int, parts [][]byte, err error) {
		c := check{URL: members[i].URL, Role: role(members[i].URL, owners)}
		if err == nil {
			c.Result, err = readCheck(parts)
		}
		if errors.Is(err, report.ErrNoCache) {
			c.Result = report.NotCached
		} else if err != nil {
			c.Result, c.Error = report.Unknown, reason(err)
		}
		v.Processes[i] = c
	})
	v.conclude()
	return v, nil
}

// readCheck returns the result that a process has sent, or its error.
func readCheck(parts [][]byte) (report.Result, error) {
	var answer struct {
		report.Check
		Found *bool // v0.1.0 answers with a report.Held
	}
	if err := decode(parts, 0, &answer); err != nil {
		return report.Unknown, err
	}
	switch r := answer.Result; {
	case answer.Error != "":
		return report.Unknown, errors.New(answer.Error)
	case r == report.NotCached || r == report.Equal || r == report.Differs:
		return r, nil
	case r != "" || answer.Found == nil:
		return report.Unknown, errUnreadable
	case *answer.Found:
		return report.Unknown, errCannotVerify
	default:
		return report.NotCached, nil
	}
}

// conclude sets the result and the summary from the answers of the processes.
func (v *verification) conclude() {
	urls := make(map[report.Result][]string)
	for _, c := range v.Processes {
		urls[c.Result] = append(urls[c.Result], c.URL)
	}
	switch differing, unknown, equal := urls[report.Differs], urls[report.Unknown], urls[report.Equal]; {
	case len(differing) > 0:
		v.Result = report.Differs
		v.Summary = fmt.Sprintf("The value at %s differs from the origin's. If that lasts, a change lacks its Remove.", list(differing))
	case len(unknown) > 0:
		v.Result, v.Summary = report.Unknown, fmt.Sprintf("The key could not be verified at %s.", list(unknown))
	case len(equal) > 0:
		v.Result, v.Summary = report.Equal, fmt.Sprintf("The value at %s is equal to the origin's. "+
			"This check cannot see whether a caller has modified the value: Cache.Verify can.", list(equal))
	default:
		v.Result, v.Summary = report.NotCached, "The key is not cached: the next Get loads it."
	}
}
