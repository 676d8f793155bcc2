package main

import (
	"context"
	"errors"
	"net"
	"runtime"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
)

// disruptionRow runs one row of the table of writes for a moment, and returns its numbers by column.
func disruptionRow(t *testing.T, name string) map[string]int {
	t.Helper()
	chosen, err := named(disruptions, name)
	if err != nil {
		t.Fatal(err)
	}
	out := output(t, "-short", "-only", name)
	head, all := rows(out, "event"), rows(out, chosen[0].title)
	if len(head) != 1 || len(all) != 1 || len(all[0]) != len(head[0]) {
		t.Fatalf("want a table with one row:\n%s", out)
	}
	numbers := make(map[string]int)
	for i, cell := range all[0][1:] {
		if numbers[head[0][i+1]], err = strconv.Atoi(cell); err != nil {
			t.Fatalf("%v in:\n%s", err, out)
		}
	}
	return numbers
}

func TestRemovesRunBesideGets(t *testing.T) {
	t.Parallel() // it mostly waits
	for _, name := range []string{"writes-none", "writes-rolling", "writes-kill"} {
		if row := disruptionRow(t, name); row["Removes"] == 0 {
			t.Errorf("%s: %v, want Removes", name, row)
		}
	}
}

// The stop lasts half a second, and gossip needs seconds to drop a member. Both are far above the time of a Remove.
func TestRemovesWaitForSilentProcess(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("needs SIGSTOP")
	}
	t.Parallel() // it mostly waits
	for _, name := range []string{"writes-stop", "writes-vanish"} {
		if row := disruptionRow(t, name); row["Removes over 100 ms"] == 0 || row["longest Remove, ms"] < 250 {
			t.Errorf("%s: %v, want Removes that wait", name, row)
		}
	}
}

func TestWithdrawnProcessEndsWithItsCluster(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("needs SIGSTOP")
	}
	child, _, address := startOne(t.Context(), t, "peercache")
	c := &cluster{plan: new(full()), nodes: []*node{{number: 1, child: child}}}
	if _, err := vanishLast(t.Context(), c); err != nil {
		t.Fatal(err)
	}
	if !listens(t, address) {
		t.Errorf("%s refuses connections, want a stopped process", address)
	}
	if err := c.close(); err != nil {
		t.Errorf("close = %v", err)
	}
	if listens(t, address) {
		t.Errorf("the port is still open at %s", address)
	}
}

func TestDroppedAddressNeitherAnswersNorRefuses(t *testing.T) {
	var n network
	l, err := n.forNode().Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	address := l.Addr().String()
	conn, err := n.forNode().Dial(t.Context(), "tcp", address)
	if err != nil {
		t.Fatalf("Dial = %v before the address is dropped", err)
	}
	conn.Close()

	n.drop([]string{address})
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		begin := time.Now()
		_, err := n.forNode().Dial(ctx, "tcp", address)
		if failure, ok := errors.AsType[net.Error](err); !ok || !failure.Timeout() || time.Since(begin) != time.Minute {
			t.Errorf("Dial = %v after %v, want a timeout after a minute", err, time.Since(begin))
		}
	})
}

func TestRemovesAreCountedApartFromGets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRecorder(time.Second, time.Hour)
		s, begin := newSheet(r.epoch.UnixNano(), r.width), time.Now()
		time.Sleep(slow)
		s.got(1, begin, nil)
		s.removed(begin, nil)
		r.add(s.take())
		time.Sleep(2*time.Second - slow)
		s.removed(begin, errors.New("partial")) // counts in the tick in which it was due
		r.add(s.take())
		want := traffic{gets: calls{count: 1, longest: slow}, removes: calls{count: 2, failed: 1, slow: 1, longest: 2 * time.Second}}
		if d := cmp.Diff(want, trafficOf(r.part(0, 1)), cmp.AllowUnexported(traffic{}, calls{})); d != "" {
			t.Errorf("traffic (-want +got):\n%s", d)
		}
		if got, want := r.failure(), "partial"; got != want {
			t.Errorf("failure = %q, want %q", got, want)
		}
	})
}

func TestCellHasRangeIfRunsDiffer(t *testing.T) {
	for want, runs := range map[string][]float64{"7": {7}, "0": {0, 0.2, 0}, "20 (3 to 2001)": {2001, 3, 20}} {
		if got := spread(runs, func(x float64) float64 { return x }); got != want {
			t.Errorf("spread(%v) = %q, want %q", runs, got, want)
		}
	}
}
