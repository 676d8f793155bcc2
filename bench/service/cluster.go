package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/peercache/peercache/bench/internal/program"
)

// starting limits the time for the start of a process. That normally takes a fraction of a
// second, and a few on a busy machine.
const starting = 30 * time.Second

// A cluster is the parent's side of the processes of one contender, and of their origin.
type cluster struct {
	name      string
	origin    *origin
	redis     *program.Child // nil if the store needs none
	processes []*program.Child
	pids      []int // of the processes and of Redis
	balancer  balancer
}

// A sample holds the measurements of a turn, or the sum of those of a run, of all processes together.
type sample struct {
	counts
	took     time.Duration
	loads    int64
	cpu      float64 // seconds; 0 if the system does not tell
	activity program.Activity
	resident int64 // bytes at the end; 0 if the system does not tell

	harnessCPU float64 // the part of cpu that the service takes without a cache; set for the report
}

// start starts the processes, and waits until they know each other. The caller must call stop
// even if start fails.
func (c *cluster) start(ctx context.Context, who contender, j job) (err error) {
	if c.origin, err = createOrigin(j.Rows + j.Unread); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.origin.unlink()) }() // the processes keep their mappings
	j.Origin = c.origin.path
	var at place
	if who.redisBytes != nil {
		if c.redis, err = program.Start(ctx, job{RedisBytes: who.redisBytes(j)}); err != nil {
			return err
		}
		if err := c.redis.Answer(starting, &at); err != nil {
			return fmt.Errorf("starting Redis: %w", err)
		}
		j.Redis, c.pids = at.Address, append(c.pids, at.PID)
	}
	for range j.Processes {
		child, err := who.build.Start(ctx, j)
		if err != nil {
			return err
		}
		c.processes = append(c.processes, child)
		if err := child.Answer(starting, &at); err != nil {
			return err
		}
		if err := c.balancer.connect(ctx, at.Socket); err != nil {
			return err
		}
		j.Earlier, c.pids = append(j.Earlier, at.Address), append(c.pids, at.PID)
	}
	for _, child := range c.processes {
		if err := child.Send(j.Earlier); err != nil {
			return err
		}
	}
	for _, child := range c.processes {
		var met bool
		if err := child.Answer(starting, &met); err != nil {
			return err
		}
	}
	return nil
}

// serve deals the requests of a batch to the processes in turn, as a load balancer does, and waits
// until all are answered. Requests that arrive at a rate go by the sockets.
func (c *cluster) serve(b batch) (sample, error) {
	n := len(c.processes)
	shares := make([][]request, n)
	for i, r := range b.Requests {
		shares[i%n] = append(shares[i%n], r)
	}
	onSockets, activity := b.Callers == 0, program.ActivityOf(c.pids...)
	begin, loads, cpu := time.Now(), c.origin.loads(), program.CPUSeconds(c.pids...)
	for i, child := range c.processes {
		share := b
		share.Requests = shares[i]
		share.Age = b.Age * float64(i+1) / float64(n)
		if onSockets {
			share.Requests, share.OnSocket = nil, len(shares[i])
		}
		if err := child.Send(share); err != nil {
			return sample{}, fmt.Errorf("%s: %w", c.name, err)
		}
	}
	// A millisecond for each request is ten times what the slowest store needs.
	timeout := starting + time.Duration(len(b.Requests))*(b.Interval+time.Millisecond)
	if onSockets {
		if err := c.balancer.send(b.Requests, b.Interval, timeout); err != nil {
			return sample{}, fmt.Errorf("%s: %w", c.name, err)
		}
	}
	var s sample
	for _, child := range c.processes {
		var part counts
		if err := child.Answer(timeout, &part); err != nil {
			return sample{}, fmt.Errorf("%s: %w", c.name, err)
		}
		s.add(part)
	}
	s.loads, s.cpu = c.origin.loads()-loads, program.CPUSeconds(c.pids...)-cpu
	s.took = time.Since(begin)
	s.resident, s.activity = program.ResidentBytes(c.pids...), program.ActivityOf(c.pids...).Since(activity)
	if s.Failed > 0 && s.Failed == s.Requests {
		return sample{}, fmt.Errorf("%s: no request succeeded: %s", c.name, s.Error)
	}
	return s, nil
}

// stop ends the processes, and then Redis.
func (c *cluster) stop() error {
	var errs []error
	for _, child := range c.processes {
		child.EndInput() // all at once, so that none reacts to the end of another
	}
	for _, child := range c.processes {
		errs = append(errs, child.Stop())
	}
	errs = append(errs, c.balancer.close())
	if c.redis != nil {
		errs = append(errs, c.redis.Stop())
	}
	if c.origin != nil {
		errs = append(errs, c.origin.close())
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("%s: %w", c.name, err)
	}
	return nil
}
