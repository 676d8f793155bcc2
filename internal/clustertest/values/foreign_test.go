package values_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/cachetest"
	"github.com/peercache/peercache/internal/clustertest"
)

// A stock has marshalers that lose the sign of its count, and cannot read 13.
type stock struct{ count int }

func (s stock) MarshalText() ([]byte, error) { return fmt.Append(nil, max(s.count, -s.count)), nil }

func (s *stock) UnmarshalText(text []byte) (err error) {
	if s.count, err = strconv.Atoi(string(text)); s.count == 13 {
		return errors.New("unlucky")
	}
	return err
}

type item struct{ Stock stock }

// loadItem returns an item whose count is the key.
func loadItem(_ context.Context, key string) (item, time.Duration, error) {
	n, err := strconv.Atoi(key)
	return item{Stock: stock{n}}, time.Hour, err
}

// loggingNode returns a node without peers that compares values as in production.
func loggingNode(t *testing.T) (*peercache.Node, *clustertest.Warnings) {
	t.Helper()
	log := new(clustertest.Warnings)
	node, err := peercache.NewNode("http://127.0.0.1:8001", &peercache.NodeOptions{Logger: slog.New(log)})
	if err != nil {
		t.Fatal(err)
	}
	clustertest.LeaveAtEnd(t, node)
	return node, log
}

// getItems gets the counts from one number to another.
func getItems(t *testing.T, cache *peercache.Cache[item], from, to int) {
	t.Helper()
	for n := from; n <= to; n++ {
		if _, err := cache.Get(t.Context(), strconv.Itoa(n)); err != nil {
			t.Fatal(err)
		}
	}
}

func TestChangedValueIsLoggedOnceWithItsPath(t *testing.T) {
	for want, codec := range map[string]peercache.Codec{"TypeAs": {}, "remove Options.Codec": peercache.JSON} {
		synctest.Test(t, func(t *testing.T) {
			node, log := loggingNode(t)
			cache := peercache.New("items", loadItem, &peercache.Options{Node: node, Codec: codec})
			getItems(t, cache, 0, 5)
			if len(log.Lines()) > 0 {
				t.Errorf("exact values have logged %q", log.Lines())
			}
			getItems(t, cache, -7777, -7700)
			if log.Count("cache=items", "field=item.Stock.count", want) != 1 || len(log.Lines()) != 1 || log.Count("777") > 0 {
				t.Errorf("the log has %q, want one line with the field and %q, and without the value", log.Lines(), want)
			}
		})
	}
}

func TestLaterValuesAreComparedInASample(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, log := loggingNode(t)
		cache := peercache.New("items", loadItem, &peercache.Options{Node: node})
		getItems(t, cache, 101, 200)
		getItems(t, cache, -199, -101)
		if len(log.Lines()) != 0 {
			t.Errorf("values outside the sample have logged %q", log.Lines())
		}
		getItems(t, cache, -1, -1)
		if log.Count("item.Stock.count") != 1 {
			t.Errorf("after a hundred changed values, the log has %q", log.Lines())
		}
	})
}

// A loggedTest keeps the lines of its log.
type loggedTest struct {
	testing.TB

	mu   sync.Mutex // guards the field below
	text string
}

func (l *loggedTest) Log(args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text += fmt.Sprintln(args...)
}

func (l *loggedTest) count(word string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text, word)
}

func TestClusterOfATestComparesEveryValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &loggedTest{TB: t}
		cache := cachetest.Each(cachetest.NewCluster(log, 1), func(node *peercache.Node) *peercache.Cache[item] {
			return peercache.New("items", loadItem, &peercache.Options{Node: node})
		})(0)
		getItems(t, cache, 101, 250)
		getItems(t, cache, -1, -1)
		if log.count("item.Stock.count") != 1 {
			t.Error("the one changed value is not in the test's log")
		}
	})
}

func TestClusterOfATestComparesEveryValueWithAnyLogger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := new(clustertest.Warnings)
		c := cachetest.NewClusterWith(t, 1, func(_ int, opts *peercache.NodeOptions) { opts.Logger = slog.New(log) })
		cache := cachetest.Caches(c, "items", loadItem, nil)[0]
		getItems(t, cache, 101, 250)
		getItems(t, cache, -1, -1)
		if log.Count("item.Stock.count") != 1 {
			t.Errorf("the log has %q, want the one changed value", log.Lines())
		}
	})
}

func TestUnreadableValueIsOneFailedLoad(t *testing.T) {
	ownJSON := peercache.Codec{Marshal: func(v any) ([]byte, error) { return json.Marshal(v) }, Unmarshal: json.Unmarshal}
	for name, c := range map[string]struct {
		codec peercache.Codec
		loads int32
		text  string
	}{
		"default": {peercache.Codec{}, 1, "item.Stock: "},
		"JSON":    {peercache.JSON, 1, "unlucky"},
		"another": {ownJSON, 4, "unlucky"}, // the first, and one in each process that has failed to decode it
	} {
		synctest.Test(t, func(t *testing.T) {
			var loads atomic.Int32
			caches := cachetest.Caches(clustertest.NewCluster(t, 3), "items", func(ctx context.Context, key string) (item, time.Duration, error) {
				loads.Add(1)
				return loadItem(ctx, key)
			}, &peercache.Options{Codec: c.codec, ErrorTTL: time.Minute})
			var failed int64
			for i := range 90 {
				if _, err := caches[i%3].Get(t.Context(), "13"); err == nil || !strings.Contains(err.Error(), c.text) {
					t.Fatalf("%s: Get: %v, want %q", name, err, c.text)
				}
			}
			for _, cache := range caches {
				failed += cache.Stats().LoadErrors
			}
			if n := loads.Load(); n > c.loads || failed == 0 {
				t.Errorf("%s: 90 Gets cost %d loads, of which %d count as failed, want %d at most", name, n, failed, c.loads)
			}
			if err := caches[0].Set(t.Context(), "k", item{Stock: stock{13}}, 0); err == nil && c.loads == 1 {
				t.Errorf("%s: Set of such a value returns nil", name)
			}
		})
	}
}

func TestUnreadableValueIsFoundOutsideTheSample(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, _ := loggingNode(t)
		cache := peercache.New("items", loadItem, &peercache.Options{Node: node})
		getItems(t, cache, 101, 150)
		_, err := cache.Get(t.Context(), "13")
		if s := cache.Stats(); err == nil || s.Loads != 51 || s.LoadErrors != 1 {
			t.Errorf("Get: %v, after %d loads with %d errors, want an error, 51 and 1", err, s.Loads, s.LoadErrors)
		}
	})
}

func TestListedTypesReachAllNodes(t *testing.T) {
	type shelf struct {
		Stock stock
		Label fmt.Stringer
		Any   any
	}
	want := shelf{stock{-13}, time.Second, stock{-1}}
	opts := &peercache.Options{Types: []peercache.Type{
		peercache.TypeOf[time.Duration](),
		peercache.TypeAs(
			func(s stock) ([]byte, error) { return json.Marshal(s.count) },
			func(b []byte) (stock, error) {
				n, err := strconv.Atoi(string(b))
				return stock{n}, err
			}),
	}}
	synctest.Test(t, func(t *testing.T) {
		log := &loggedTest{TB: t}
		c := cachetest.NewCluster(log, 3)
		for i, cache := range cachetest.Caches(c, "shelves", constant(want), opts) {
			if got, err := cache.Get(t.Context(), "k"); err != nil || got != want || log.count("peercache: a value") > 0 {
				t.Errorf("node %d: Get = %+v, %v, want %+v and no warning", i, got, err, want)
			}
		}
	})
}

func TestFunctionsServeACacheOfStrings(t *testing.T) {
	opts := &peercache.Options{Types: []peercache.Type{peercache.TypeAs(
		func(s string) ([]byte, error) { return []byte(strings.ToUpper(s)), nil },
		func(b []byte) (string, error) { return string(b), nil },
	)}}
	synctest.Test(t, func(t *testing.T) {
		opts.Node, _ = loggingNode(t)
		if got, err := peercache.New("c", constant("a"), opts).Get(t.Context(), "k"); err != nil || got != "A" {
			t.Errorf("Get = %q, %v, want what the functions make of it", got, err)
		}
	})
}

func TestFunctionsThatLeaveAPartOutCauseNoWarning(t *testing.T) {
	types := []peercache.Type{peercache.TypeAs(
		func(stock) ([]byte, error) { return nil, nil },
		func([]byte) (stock, error) { return stock{}, nil },
	)}
	synctest.Test(t, func(t *testing.T) {
		node, log := loggingNode(t)
		log.Infos = true
		getItems(t, peercache.New("items", loadItem, &peercache.Options{Node: node, Types: types}), 1, 3)
		if log.Count("INFO", "item.Stock.count") != 1 || log.Count("WARN") > 0 {
			t.Errorf("the log has %q, want the field once, and no warning", log.Lines())
		}
	})
}

func TestUnusableTypesPanicWithoutNode(t *testing.T) {
	for want, create := range map[string]func(){
		"in Options.Types, element 0": func() { peercache.New("c", constant("a"), &peercache.Options{Types: make([]peercache.Type, 1)}) },
		"needs both functions":        func() { peercache.TypeAs[int](nil, nil) },
	} {
		func() {
			defer func() {
				if got := fmt.Sprint(recover()); !strings.Contains(got, want) {
					t.Errorf("panic %q, want %q", got, want)
				}
			}()
			create()
		}()
	}
}
