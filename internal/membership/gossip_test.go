package membership

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.uber.org/goleak"

	"github.com/peercache/peercache/internal/base/address"
)

func TestMembersSeeEachOther(t *testing.T) {
	start := time.Now()
	a, b, c := startThree(t)
	t.Logf("three processes have converged in %v", time.Since(start))
	for _, g := range []*Gossip{a, b, c} {
		want := []string{a.Addr(), b.Addr(), c.Addr()}
		want = slices.DeleteFunc(want, func(addr string) bool { return addr == g.Addr() })
		slices.Sort(want)
		if diff := cmp.Diff(want, g.members.addrs()); diff != "" {
			t.Errorf("addrs() of %s (-want +got):\n%s", g.members.name, diff)
		}
	}
}

func TestLongestMemberFitsInGossip(t *testing.T) {
	// The longest of everything: gossip never sends what does not fit in a packet.
	c := testConfig(strings.Repeat("u", maxURL-len("http://")))
	c.Cluster = strings.Repeat("c", 255-len("peercache/1/"))
	c.Self.Zone = strings.Repeat("z", maxZone)
	c.Self.Weight = maxWeight
	g := startTest(t, c)
	o := testConfig("other")
	o.Cluster = c.Cluster
	other := startTest(t, o)
	mustJoin(t, other, g.Addr())
	g.setState(Active)
	limit := pushPullInterval / 2 // a full exchange would hide that gossip does not work
	t.Logf("the new state arrived after %v", awaitStates(t, other, limit, "http://other joining, "+c.Self.URL+" active"))
	want := c.Self
	want.State = Active
	if diff := cmp.Diff(want, other.members.all()[1]); diff != "" {
		t.Errorf("the member as others see it (-want +got):\n%s", diff)
	}
}

func TestSilentMemberIsDropped(t *testing.T) {
	bubble(t, func(t *testing.T, start startFunc, network *memoryNet) {
		all := startJoined(t, 4, start)
		var names []string
		for i := range all {
			names = append(names, fmt.Sprintf("http://n%d joining", i))
		}
		for _, g := range all {
			awaitStates(t, g, time.Minute, strings.Join(names, ", ")) // packets may miss one, full exchanges do not
		}
		time.Sleep(time.Minute)
		if got, want := states(all[0]), strings.Join(names, ", "); got != want {
			t.Errorf("after a quiet minute the members are %s, want %s", got, want)
		}
		if h := all[0].Stats().Health; h != 0 {
			t.Errorf("after a quiet minute the health is %d, want 0", h)
		}
		network.setDown(all[3].Addr())
		begin := time.Now()
		for _, g := range all[:3] {
			awaitStates(t, g, time.Minute, strings.Join(names[:3], ", "))
		}
		took := time.Since(begin)
		t.Logf("all had noticed after %v", took)
		if least := 2 * time.Second; took < least {
			t.Errorf("noticed after %v: a pause of %v is to be forgiven", took, least)
		}
	})
}

func TestOthersSeeRestartAtOnce(t *testing.T) {
	bubble(t, func(t *testing.T, start startFunc, _ *memoryNet) {
		a, old := start("a", 1), start("b", 2)
		mustJoin(t, old, a.Addr())
		old.setState(Active)
		awaitStates(t, a, time.Second, "http://a joining, http://b active")
		old.Stop()

		again := start("b", 2)
		mustJoin(t, again, a.Addr())
		synctest.Wait()
		if got, want := states(a), "http://a joining, http://b joining"; got != want {
			t.Errorf("to a peer the members are %s, want %s", got, want)
		}
		if got, want := states(again), "http://a joining, http://b joining"; got != want {
			t.Errorf("to the restarted process, which still hears of its former self, they are %s, want %s", got, want)
		}
		time.Sleep(10 * time.Second) // the former process's death is noticed
		if got, want := states(a), "http://a joining, http://b joining"; got != want {
			t.Errorf("10 s later the members are %s, want %s", got, want)
		}
	})
}

func TestStopIsFinal(t *testing.T) {
	a, b, _ := startThree(t)
	a.Stop()
	a.Stop()
	want := states(a)
	a.setState(Active)
	if got := states(a); got != want {
		t.Errorf("after stop the members changed from %s to %s", want, got)
	}
	if n, err := a.join([]string{b.Addr()}); n != 0 || !errors.Is(err, errStopped) {
		t.Errorf("join after stop = %d, %v, want 0, %v", n, err, errStopped)
	}
	if _, err := a.tellLeave(t.Context(), time.Second, func() {}); !errors.Is(err, errStopped) {
		t.Errorf("leave after stop = %v, want %v", err, errStopped)
	}
	a.Stats()
	var calls sync.WaitGroup // everything at once, while it stops
	for range 4 {
		calls.Go(b.Stop)
		calls.Go(func() { _, _ = b.tellLeave(t.Context(), time.Second, func() {}) })
		calls.Go(func() { _, _ = b.join([]string{a.Addr()}) })
		calls.Go(func() { b.setState(Active); b.members.all(); b.members.addrs(); b.Stats() })
	}
	calls.Wait()
}

func TestStopLeavesNoGoroutine(t *testing.T) {
	before := goleak.IgnoreCurrent()
	g, h := startTest(t, testConfig("a")), startTest(t, testConfig("b"))
	mustJoin(t, g, h.Addr())
	g.setState(Active)
	g.Stop()
	h.Stop()
	// A probe of memberlist's that is under way waits for its answer, up to two
	// seconds, and cannot be told to stop.
	probe := goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).probeNode")
	if err := goleak.Find(before, probe); err != nil {
		t.Error(err)
	}
}

func TestErrorNamesAddressInUse(t *testing.T) {
	taken := startTest(t, testConfig("a"))
	c := testConfig("b")
	c.Bind = taken.Addr()
	_, err := New(t.Context(), c)
	if !address.IsErrno(err, syscall.EADDRINUSE) || !strings.Contains(err.Error(), c.Bind) || !strings.Contains(err.Error(), "NodeOptions.Gossip") {
		t.Errorf("New on a taken address: error %v, want %v with %s and the remedy", err, syscall.EADDRINUSE, c.Bind)
	}
}

func TestNewRejectsUnusableConfigs(t *testing.T) {
	for _, test := range []struct {
		name   string
		change func(*Config)
		want   string
	}{
		{"of another machine", func(c *Config) { c.Bind = "192.0.2.1:0" }, "set NodeOptions.Gossip to an address of this machine"},
		{"no port", func(c *Config) { c.Bind = "127.0.0.1" }, `"127.0.0.1"`},
		{"nothing to advertise", func(c *Config) { c.Bind, c.Self.URL = "0.0.0.0:0", "http://0.0.0.0" }, "others cannot use it"},
		{"link-local", func(c *Config) { c.Bind, c.Self.URL = ":0", "http://169.254.0.1" }, "link-local"},
		{"URL elsewhere", func(c *Config) { c.Self.URL = "http://10.0.0.1" }, "a different IP address from the node's gossip address, 127.0.0.1: set NodeOptions.Gossip"},
		{"long URL", func(c *Config) { c.Self.URL = "http://" + strings.Repeat("u", 249) }, "URL has 256 bytes"},
		{"long cluster", func(c *Config) { c.Cluster = strings.Repeat("c", 244) }, "name has 244 bytes, at most 243"},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := testConfig("a")
			test.change(&c)
			g, err := New(t.Context(), c)
			if err == nil {
				g.Stop()
				t.Fatal("New succeeded, want an error")
			}
			if !strings.Contains(err.Error(), test.want) {
				t.Errorf("New: error %q, want it to contain %q", err, test.want)
			}
		})
	}
}

func TestOthersSeeAdvertisedAddress(t *testing.T) {
	c := testConfig("a")
	c.Bind, c.Self.URL = "0.0.0.0:0", "http://127.0.0.1"
	a, b := startTest(t, c), startTest(t, testConfig("b"))
	if !strings.HasPrefix(a.Addr(), "127.0.0.1:") {
		t.Errorf("addr = %s, want 127.0.0.1 and a port", a.Addr())
	}
	mustJoin(t, b, a.Addr())
	awaitStates(t, a, 10*time.Second, "http://127.0.0.1 joining, http://b joining")
	if diff := cmp.Diff([]string{a.Addr()}, b.members.addrs()); diff != "" {
		t.Errorf("addrs() of a peer (-want +got):\n%s", diff)
	}
}
