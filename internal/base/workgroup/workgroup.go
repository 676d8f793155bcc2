// Package workgroup gives goroutines an owner that can stop them and wait for them.
package workgroup

import (
	"context"
	"sync"
)

// A Group is a set of goroutines with a common context. Unlike a sync.WaitGroup, it refuses new goroutines once it is
// stopped, so that timers and peers may try to start one at any time.
type Group struct {
	ctx    context.Context
	cancel func()

	mu      sync.Mutex // guards stopped, and is held while running is increased
	stopped bool
	running sync.WaitGroup
}

// New returns a group whose context ends with this cause when the group is stopped.
func New(cause error) *Group {
	ctx, cancel := context.WithCancelCause(context.Background())
	return &Group{ctx: ctx, cancel: func() { cancel(cause) }}
}

// Context returns the context that ends when the group is stopped.
func (g *Group) Context() context.Context { return g.ctx }

// Go runs f on a goroutine that Wait waits for. It returns false, and does not run f, if the group is stopped.
func (g *Group) Go(f func()) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.stopped {
		return false
	}
	g.running.Go(f)
	return true
}

// Hold makes Wait wait for the calling goroutine too, until that calls release. The group must not be stopped yet.
func (g *Group) Hold() (release func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.running.Add(1)
	return g.running.Done
}

// Stop refuses new goroutines, and ends the context.
func (g *Group) Stop() {
	g.mu.Lock()
	g.stopped = true
	g.mu.Unlock()
	g.cancel()
}

// Wait waits for the goroutines of a group that is stopped.
func (g *Group) Wait() { g.running.Wait() }
