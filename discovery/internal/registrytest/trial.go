package registrytest

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/internal/testtier"
)

// This file has the steps of the trial, and what each must keep. trial_service.go has the program that its processes
// run, and trial_origin.go their database. trial_fleet.go starts and stops the processes, and trial_load.go sends them
// requests and judges the answers.

// A Trial takes four real processes through deploys and failures, while they serve Gets, Sets and Removes. The processes
// are the test binary, so TestMain has to call [Trial.ServeIfChild] first.
//
// Both functions make a node a member of the cluster, by the registry at an address. When ctx ends, they make the node
// leave, and return.
type Trial struct {
	Follow func(ctx context.Context, node *peercache.Node, registry string) error
	Seeds  func(ctx context.Context, node *peercache.Node, registry, gossip string) error
}

// A Registry is a running server that only one trial uses.
type Registry struct {
	Addr  string
	Kill  func()
	Start func() // again, at the same address
}

// A form is a way to use the registry: one of the functions of a [Trial].
type form string

const (
	withFollow form = "Follow"
	withSeeds  form = "seeds"
)

const (
	clusterSize = 4

	// outage is longer than the default TTL of both modules, which is 10 seconds.
	outage = 12 * time.Second

	// afterOutage gives the processes time to register again, and to read lists that are still incomplete. They
	// renew their entries about every 3 seconds.
	afterOutage = 7 * time.Second

	// maxAttempts bounds the attempts at a step. On an overloaded machine, a process may not answer for 2 seconds, and
	// writes then rightly fail. Only such a step is repeated. A process that hangs by a bug fails all attempts.
	maxAttempts = 5
)

// A step is one row of the table. No step may fail a Get. Missed and lost Sets are only counted, because a cache may lose any entry.
type step struct {
	name           string
	run            func(*fleet)
	mayServeOld    bool
	mayFailToWrite bool
}

func steps(form form, registry Registry) []step {
	return []step{
		// Processes that start together are ready before all have found each other, and until then a Remove does not reach
		// all of them. How long that takes depends on the machine. An old value that outlasts this step fails the next.
		{name: "cold start", run: coldStart, mayServeOld: true},
		{name: "rolling deploy, same addresses", run: rollInPlace},
		{name: "rolling deploy, new addresses", run: rollToNewAddresses},
		{name: "blue/green", run: blueGreen},
		// With a list, writes fail until the registry drops the process.
		{name: "kill -9", run: killAndRestart, mayFailToWrite: form == withFollow},
		{name: "outage of the registry", run: func(*fleet) {
			registry.Kill()
			<-time.After(outage)
			registry.Start()
			<-time.After(afterOutage)
		}},
	}
}

// Run runs the trial in the full tier, once in each form, and logs a table for each. start starts a registry for one form.
func (Trial) Run(t *testing.T, start func(*testing.T) Registry) {
	testtier.Full(t)
	for _, form := range []form{withFollow, withSeeds} {
		t.Run(string(form), func(t *testing.T) { runSteps(t, form, start(t)) })
	}
}

func runSteps(t *testing.T, form form, registry Registry) {
	load := newLoad(t)
	f := &fleet{t: t, form: form, registry: registry.Addr, load: load}
	steps := steps(form, registry)
	var tallies []*tally // of the last attempt at each step
	defer func() {       // also if a step never ends
		f.close()
		judge(t, steps, tallies)
		if t.Failed() {
			f.logOutput()
		}
	}()
	for i, s := range steps {
		for attempt := 1; ; attempt++ {
			tallies = append(tallies[:i], load.beginTally())
			s.run(f)
			// The step lasts until its effects are over, so that they do not count for the next.
			f.awaitAgreement()
			load.awaitRewrite(t)
			stall := load.onlyStalled()
			if stall == "" || s.mayFailToWrite || attempt == maxAttempts {
				break
			}
			t.Logf("repeating the step %q, because a process has stalled: %s", s.name, stall)
		}
	}
}

func coldStart(f *fleet) {
	f.stop(f.serving()...) // of an earlier attempt
	f.load.forgetWrites()
	var starting []*member
	for range clusterSize {
		starting = append(starting, f.start(newAddresses()))
	}
	f.awaitReady(starting...)
}

func rollInPlace(f *fleet) {
	for _, old := range f.serving() {
		f.stop(old)
		f.awaitReady(f.start(old.addresses))
	}
}

// rollToNewAddresses waits only for Ready before it stops an old process, as an orchestrator does.
func rollToNewAddresses(f *fleet) {
	for _, old := range f.serving() {
		f.awaitReady(f.start(newAddresses()))
		f.stop(old)
	}
}

// blueGreen stops all old processes together. Consul's watchers have just used up their burst of queries for the new
// processes, so their next answer lacks four of seven peers at once, as it might after a loss of state.
func blueGreen(f *fleet) {
	blue := f.serving()
	for range clusterSize {
		f.awaitReady(f.start(newAddresses()))
	}
	f.stop(blue...)
}

func killAndRestart(f *fleet) {
	victim := f.serving()[0]
	f.kill(victim)
	f.awaitAgreement()
	f.awaitReady(f.start(victim.addresses))
}

// judge logs the table, and fails the test for each fault that its step does not allow.
func judge(t *testing.T, steps []step, tallies []*tally) {
	var table strings.Builder
	table.WriteString("| step | Gets | writes | old values | failed writes | failed Gets | missed Sets | lost Sets |\n")
	table.WriteString("|---|--:|--:|--:|--:|--:|--:|--:|\n")
	for i, got := range tallies {
		s := steps[i]
		fmt.Fprintf(&table, "| %s | %d | %d | %d | %d | %d | %d | %d |\n",
			s.name, got.gets, got.writes, len(got.oldValues), len(got.failedWrites), len(got.failedGets), len(got.missedSets), len(got.lostSets))
		check := func(what string, faults []string, allowed bool) {
			if len(faults) == 0 {
				return
			}
			first := strings.Join(faults[:min(len(faults), 5)], "\n")
			if allowed {
				t.Logf("%s: %d %s, first:\n%s", s.name, len(faults), what, first)
				return
			}
			t.Errorf("%s: got %d %s, want none. First:\n%s", s.name, len(faults), what, first)
		}
		check("old values", got.oldValues, s.mayServeOld)
		check("failed writes", got.failedWrites, s.mayFailToWrite)
		check("failed Gets", got.failedGets, false)
		check("missed Sets", got.missedSets, true)
		check("lost Sets", got.lostSets, true)
	}
	t.Log("\n" + table.String())
}
