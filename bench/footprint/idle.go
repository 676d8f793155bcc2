package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// A usage is what one idle process takes, as the mean of its cluster.
type usage struct {
	goroutines float64
	resident   float64 // bytes
	private    float64 // the resident bytes that are no part of a file
	cores      float64
}

// measure runs all setups at the same time, with the binaries in dir, and returns the usage of each.
func measure(ctx context.Context, dir string, settle, span time.Duration) ([]usage, error) {
	var all []*process
	defer func() {
		for _, p := range all {
			p.stop()
		}
	}()
	for i, s := range setups {
		secret := rand.Text()
		var seeds []string
		for range s.processes {
			p, err := start(ctx, i, filepath.Join(dir, s.program), secret, seeds)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", s.name, err)
			}
			all, seeds = append(all, p), []string{p.address}
		}
	}

	time.Sleep(settle / 5) // a change of the members would end the local copies
	if _, err := sampleAll(all, "use"); err != nil {
		return nil, err
	}
	time.Sleep(settle - settle/5)
	before, err := sampleAll(all, "")
	if err != nil {
		return nil, err
	}
	time.Sleep(span)
	after, err := sampleAll(all, "")
	if err != nil {
		return nil, err
	}

	usages := make([]usage, len(setups))
	for i, p := range all {
		u, n := &usages[p.setup], float64(setups[p.setup].processes)
		u.goroutines += float64(after[i].goroutines) / n
		u.resident += float64(after[i].resident) / n
		u.private += float64(after[i].private) / n
		u.cores += float64(after[i].cpu-before[i].cpu) / float64(after[i].at.Sub(before[i].at)) / n
	}
	return usages, nil
}

// A process runs testdata/service.go.
type process struct {
	setup   int    // the index in setups
	address string // of its gossip
	cmd     *exec.Cmd
	in      io.Writer
	out     *bufio.Reader
}

func start(ctx context.Context, setup int, binary, secret string, seeds []string) (*process, error) {
	cmd := exec.CommandContext(ctx, binary, seeds...)
	cmd.Env, cmd.Stderr = append(os.Environ(), "PEERCACHE_SECRET="+secret), os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	p := &process{setup: setup, cmd: cmd, in: in, out: bufio.NewReader(out)}
	if _, err := fmt.Fscanln(p.out, &p.address); err != nil {
		p.stop()
		return nil, fmt.Errorf("a process has not started: %w", err)
	}
	return p, nil
}

func (p *process) stop() {
	_ = p.cmd.Process.Kill() // fails only if the process has ended
	_ = p.cmd.Wait()         // reports the kill
}

// A sample is what a process says about itself.
type sample struct {
	at         time.Time
	goroutines int
	resident   int64
	private    int64
	cpu        time.Duration // since its start
}

// sampleAll sends each process a line of input, and returns the answers.
func sampleAll(processes []*process, input string) ([]sample, error) {
	samples := make([]sample, len(processes))
	for i, p := range processes {
		s, of := &samples[i], setups[p.setup]
		if _, err := fmt.Fprintln(p.in, input); err != nil {
			return nil, fmt.Errorf("%s: %w", of.name, err)
		}
		var members int
		if _, err := fmt.Fscanln(p.out, &s.goroutines, &s.resident, &s.private, &s.cpu, &members); err != nil {
			return nil, fmt.Errorf("%s: %w", of.name, err)
		}
		if members != of.processes {
			return nil, fmt.Errorf("%s: a process knows %d members: raise -settle, or use a quieter machine", of.name, members)
		}
		s.at = time.Now()
	}
	return samples, nil
}
