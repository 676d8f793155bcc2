//go:build unix

package process_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/internal/clustertest"
	"github.com/peercache/peercache/internal/tables"
)

// Nodes join and leave in a process that then runs out of file descriptors. The limit
// applies to a whole process, so the test runs in a child.

const (
	// maxDescriptors is an eighth of Linux's default limit.
	maxDescriptors = 128

	childVisits = "PEERCACHE_TEST_VISITS" // how many nodes join and leave
)

func TestJoinsAndLeavesLeakNothing(t *testing.T) {
	clustertest.Slow(t)
	if _, err := os.Stat("/proc/self/fd"); err != nil {
		t.Skip("this system does not tell which descriptors are open")
	}
	t.Parallel()
	n := 8
	if *clustertest.Long {
		n = 200
	}
	out, err := clustertest.Command(t, "descriptors", childVisits+"="+strconv.Itoa(n)).CombinedOutput()
	t.Logf("%s", out)
	if err != nil {
		t.Error(err)
	}
}

// runShortOfDescriptors is the child.
func runShortOfDescriptors() {
	tables.Share()
	if err := comeAndGo(); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

func comeAndGo() error {
	n, err := strconv.Atoi(os.Getenv(childVisits))
	if err != nil {
		return err
	}
	slow := func(ctx context.Context, key string) (string, time.Duration, error) {
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
		}
		return clustertest.ValueOf(ctx, key)
	}
	ctx := context.Background()
	stay, err := clustertest.StartNode(ctx, clustertest.Anywhere, peercache.NodeOptions{}, slow)
	if err == nil {
		err = stay.Join(ctx)
	}
	if err != nil {
		return err
	}
	goroutines, descriptors := fewest(func(_, _ int, unchanged time.Duration) bool { return unchanged > 300*time.Millisecond })
	start := time.Now()
	if err := visits(ctx, stay, n); err != nil {
		return err
	}
	// On a busy machine, some guests end before their leaves are heard. Gossip then has to drop them one after the other.
	for deadline := time.Now().Add(2 * time.Minute); len(stay.Peers()) > 1; <-time.After(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			return fmt.Errorf("peers are %v, want only the node that stays", stay.Peers())
		}
	}
	// Gossip ends up to five seconds after a Leave that was cut short.
	g, d := fewest(func(g, d int, unchanged time.Duration) bool {
		return g <= goroutines && d <= descriptors || unchanged > 6*time.Second
	})
	fmt.Printf("%d joins and leaves in %v: goroutines %d, then %d; descriptors %d, then %d\n",
		n, time.Since(start).Round(time.Millisecond), goroutines, g, descriptors, d)
	if g > goroutines || d > descriptors {
		_ = pprof.Lookup("goroutine").WriteTo(os.Stdout, 1)
		return errors.New("more than there were before")
	}
	// Only now: nine nodes that are all connected need more. Their leaves would go unheard, and gossip would still be
	// dropping them when the goroutines are counted.
	limit := syscall.Rlimit{Cur: maxDescriptors, Max: maxDescriptors}
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return err
	}
	for range 5 {
		if err = runOut(ctx, stay, slow); !errors.Is(err, errConnected) {
			break
		}
	}
	return err
}

// errConnected says that the nodes were connected before the descriptors ran out: nodes sync once a second,
// and on a busy machine that may come first.
var errConnected = errors.New("no fetch failed: the test proves nothing")

// visits has n nodes join stay, get keys from it, and leave. Eight do so at a time.
func visits(ctx context.Context, stay *clustertest.RealNode, n int) error {
	var mu sync.Mutex // guards errs
	var errs []error
	var wg sync.WaitGroup
	room := make(chan struct{}, 8)
	for i := range n {
		room <- struct{}{}
		wg.Go(func() {
			defer func() { <-room }()
			if err := visit(ctx, stay, i); err != nil {
				mu.Lock()
				defer mu.Unlock()
				errs = append(errs, fmt.Errorf("visit %d: %w", i, err))
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

func visit(ctx context.Context, stay *clustertest.RealNode, i int) error {
	guest, err := clustertest.StartNode(ctx, clustertest.Anywhere, peercache.NodeOptions{}, clustertest.ValueOf)
	if err != nil {
		return err
	}
	defer guest.Server.Close()
	if err := guest.Join(ctx, stay.GossipAddr()); err != nil {
		return err
	}
	for k := range 3 {
		for _, n := range []*clustertest.RealNode{stay, guest} {
			if _, err := n.Cache.Get(ctx, fmt.Sprint("key-", i, "-", k)); err != nil {
				return err
			}
		}
	}
	brief, cancel := context.WithTimeout(ctx, 400*time.Millisecond) // enough to tell the other, not to drain
	defer cancel()
	_ = guest.Leave(brief)
	return nil
}

// fewest returns the smallest numbers of goroutines and descriptors that it has seen. It
// stops when enough is true for them and for the time since they last fell.
func fewest(enough func(goroutines, descriptors int, unchanged time.Duration) bool) (goroutines, descriptors int) {
	goroutines, descriptors = 1<<30, 1<<30
	for last := time.Now(); !enough(goroutines, descriptors, time.Since(last)); <-time.After(20 * time.Millisecond) {
		open, err := os.ReadDir("/proc/self/fd")
		if g, d := runtime.NumGoroutine(), len(open); err == nil && (g < goroutines || d < descriptors) {
			goroutines, descriptors, last = min(g, goroutines), min(d, descriptors), time.Now()
		}
	}
	return goroutines, descriptors
}

// runOut starts a peer, takes all remaining descriptors, and gets keys.
func runOut(ctx context.Context, stay *clustertest.RealNode, slow peercache.Loader[string]) error {
	peer, err := clustertest.StartNode(ctx, clustertest.Anywhere, peercache.NodeOptions{}, slow)
	if err == nil {
		err = peer.Join(ctx, stay.GossipAddr())
	}
	if err != nil {
		return err
	}
	known := func(p peercache.Peer) bool { return p.URL == peer.Self().URL }
	for deadline := time.Now().Add(20 * time.Second); !slices.ContainsFunc(stay.Peers(), known); <-time.After(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			return fmt.Errorf("peers are %v, want also %s", stay.Peers(), peer.Self().URL)
		}
	}
	release, err := takeDescriptors()
	if err == nil {
		err = getAll(ctx, stay, "without")
	}
	release()
	if err != nil {
		return err
	}
	s := stay.Cache.Stats()
	fmt.Printf("without a descriptor left: 1,000 Gets succeed, %d fetches fail, %d loads here\n", s.PeerErrors, s.Loads)
	if s.PeerErrors == 0 {
		return errConnected
	}
	return getAll(ctx, stay, "with")
}

// takeDescriptors opens files until no descriptor is left. release closes them.
func takeDescriptors() (release func(), err error) {
	var taken []*os.File
	release = func() {
		for _, f := range taken {
			f.Close()
		}
	}
	for {
		f, err := os.Open(os.DevNull)
		if errors.Is(err, syscall.EMFILE) {
			return release, nil
		}
		if err != nil {
			return release, err
		}
		taken = append(taken, f)
	}
}

// getAll gets 1,000 keys, 50 at a time.
func getAll(ctx context.Context, n *clustertest.RealNode, prefix string) error {
	var wg sync.WaitGroup
	errs := make([]error, 50)
	for g := range errs {
		wg.Go(func() {
			for i := range 20 {
				key := fmt.Sprint(prefix, "-", g, "-", i)
				if v, err := n.Cache.Get(ctx, key); err != nil || !strings.HasSuffix(v, key) {
					errs[g] = fmt.Errorf("Get = %q, %w", v, err)
				}
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}
