package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/peercache/peercache"

	"github.com/peercache/peercache/bench/internal/program"
	"github.com/peercache/peercache/bench/internal/user"
)

// This file runs one size of one setup in a child process.

// A job is the work of a child. The child answers with a sample for each method.
type job struct {
	Dimension, Setup string
	Size             int
	Methods          []string // in the order of the function methods
	Short            bool
}

// collect runs the job in a child, and adds its samples to r.
func (j job) collect(ctx context.Context, build program.Build, r results, progress io.Writer) (err error) {
	child, err := build.Start(ctx, j)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, child.Stop()) }()
	for _, name := range j.Methods {
		var s sample
		if err := child.Answer(patience, &s); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		fmt.Fprint(progress, ".")
		if s.Failed > 0 {
			fmt.Fprintf(progress, " (%s: %s) ", name, s.Error)
		}
		at := cell{name, j.Setup, j.Size}
		r[at] = append(r[at], s)
	}
	return nil
}

// work is the child's main function.
func work(in io.Reader, out io.Writer) error {
	var j job
	if err := json.NewDecoder(in).Decode(&j); err != nil {
		return err
	}
	go func() {
		_, _ = io.Copy(io.Discard, in) // an error also means that the parent has gone
		os.Exit(0)
	}()
	memory := int64(1 << 30)
	if j.Dimension == byEntries {
		memory += int64(j.Size) << 10 // over twice the live heap of two nodes
	}
	debug.SetMemoryLimit(memory)
	if j.Dimension != byValue {
		// No entry is evicted from 2 GiB.
		return answer(j, out, 2<<30, func() peercache.ByteView { return peercache.View(strings.Repeat("v", 100)) })
	}
	const rowBytes = 256
	rows := make([]*user.User, j.Size/rowBytes)
	for i := range rows {
		rows[i] = user.New(strings.Repeat("v", rowBytes-user.Fixed))
	}
	// The largest value takes a fifth of this cache, serialized and decoded together.
	return answer(j, out, 128<<20, func() []*user.User { return rows })
}

func answer[V any](j job, out io.Writer, maxBytes int64, value func() V) error {
	t := &trial[V]{job: j, ctx: context.Background(), value: value}
	if err := t.open(maxBytes); err != nil {
		return err
	}
	if j.Dimension == byEntries {
		if err := t.fill(); err != nil {
			return err
		}
	}
	debug.SetGCPercent(-1)
	for _, m := range methods[V](j.Dimension) {
		if !slices.Contains(j.Methods, m.name) {
			continue
		}
		if err := t.prepare(m); err != nil {
			return fmt.Errorf("preparing %s: %w", m.name, err)
		}
		if err := json.NewEncoder(out).Encode(t.measure(m)); err != nil {
			return err
		}
	}
	return nil
}
