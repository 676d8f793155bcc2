package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	// A mutant hangs if a test takes slowdown times as long as without it, and hangReserve more (arbitrary: the load of the
	// machine varies).
	slowdown    = 5
	hangReserve = 500 * time.Millisecond
)

// A suite is the test binary of one package, with the mutants of the same or another package.
type suite struct {
	dir     string // of the package
	tmp     string
	mutated *instrumented
	journal *journal
	chosen  choice
}

// trySuite runs the tests of the package in a directory on the mutants that are alive.
func trySuite(ctx context.Context, out io.Writer, j *journal, mutated *instrumented, dir string, chosen choice) (err error) {
	s := &suite{dir: dir, mutated: mutated, journal: j, chosen: chosen}
	if s.tmp, err = os.MkdirTemp("", "mutate"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(s.tmp)) }()
	names, err := s.build(ctx)
	if err != nil {
		return err
	}
	var tests []entry
	for _, name := range names {
		test, err := s.baseline(ctx, name)
		if err != nil {
			return err
		}
		if test.Outcome != passed {
			fmt.Fprintf(out, "%s has %s without a mutant, and is left out\n", test.Test, test.Outcome)
			continue
		}
		tests = append(tests, test)
	}
	slices.SortStableFunc(tests, func(a, b entry) int { return cmp.Compare(a.CPU+a.Took/10, b.CPU+b.Took/10) }) // a test may only wait
	for _, test := range tests {
		for _, index := range test.Reached {
			if err := s.try(ctx, test, index); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *suite) binary() string { return filepath.Join(s.tmp, "test.exe") }

// build compiles the binary, and returns its tests as the journal names them.
func (s *suite) build(ctx context.Context) (names []string, err error) {
	replace := make(map[string]string)
	for file, source := range s.mutated.sources {
		replace[file] = filepath.Join(s.tmp, filepath.Base(file))
		err = errors.Join(err, os.WriteFile(replace[file], []byte(source), 0o644))
	}
	overlay := filepath.Join(s.tmp, "overlay.json")
	content, encodeErr := json.Marshal(struct{ Replace map[string]string }{replace})
	if err := errors.Join(err, encodeErr, os.WriteFile(overlay, content, 0o644)); err != nil {
		return nil, err
	}
	output, err := exec.CommandContext(ctx, "go", "test", "-c", "-vet=off", "-overlay", overlay, "-o", s.binary(), "./"+s.dir).CombinedOutput()
	if err == nil {
		output, err = exec.CommandContext(ctx, s.binary(), "-test.list", "^(Test|Fuzz)").Output()
	}
	if err != nil {
		return nil, fmt.Errorf("the tests of %s: %w\n%s", s.dir, err, output)
	}
	return s.qualify(strings.Fields(string(output)))
}

// qualify puts the path and a digest of its file before the name of each test, so that a test runs again after an edit.
func (s *suite) qualify(tests []string) (names []string, err error) {
	files, err := filepath.Glob(filepath.Join(s.dir, "*_test.go"))
	for _, file := range files {
		source, readErr := os.ReadFile(file)
		err = errors.Join(err, readErr)
		for _, test := range tests {
			if s.chosen.tests.MatchString(test) && bytes.Contains(source, []byte("\nfunc "+test+"(")) {
				names = append(names, fmt.Sprintf("%s %.4x %s", filepath.ToSlash(file), sha256.Sum256(source), test))
			}
		}
	}
	return names, err
}

// baseline returns the run of a test without a mutant.
func (s *suite) baseline(ctx context.Context, test string) (entry, error) {
	if e := s.journal.baseline[[2]string{s.mutated.digest, test}]; e.Outcome != failed && e.Took >= s.chosen.timeout {
		return entry{Test: test, Outcome: timedOut}, nil
	} else if e.Outcome == passed {
		return e, nil
	}
	reached := filepath.Join(s.tmp, "reached")
	if err := os.WriteFile(reached, nil, 0o644); err != nil {
		return entry{}, err
	}
	e, err := s.run(ctx, test, s.chosen.timeout, reachedVariable+"="+reached)
	if err != nil {
		return e, err
	}
	indexes, err := os.ReadFile(reached)
	if err != nil {
		return e, err
	}
	for field := range strings.FieldsSeq(string(indexes)) {
		if index, err := strconv.Atoi(field); err == nil {
			e.Reached = append(e.Reached, index)
		}
	}
	e.Digest = s.mutated.digest
	return e, s.journal.add(e)
}

// try runs a test with a mutant, unless the journal has the answer. A test may fail by chance, or be slow on a busy machine. So
// only a second failure kills, and the second run has more time. A timeout kills only if the test then passes without the mutant in
// a fraction of that time. Otherwise the next run tries again.
func (s *suite) try(ctx context.Context, test entry, index int) error {
	m := s.mutated.mutants[index]
	if !s.journal.isAlive(m) || !s.chosen.has(m) || s.journal.passed[m.key][test.Test] {
		return nil
	}
	limit, variable := slowdown*test.Took+hangReserve, activeVariable+"="+strconv.Itoa(index)
	e, err := s.run(ctx, test.Test, limit, variable)
	if err == nil && e.Outcome != passed {
		e, err = s.run(ctx, test.Test, 3*limit, variable)
	}
	if err != nil {
		return err
	}
	if e.Outcome == timedOut {
		if control, err := s.run(ctx, test.Test, 3*limit/slowdown, activeVariable+"=-1"); control.Outcome != passed {
			return err
		}
	}
	e.Mutant = m.key
	return s.journal.add(e)
}

// run runs a test with one more variable in its environment.
func (s *suite) run(ctx context.Context, test string, limit time.Duration, variable string) (entry, error) {
	began := time.Now()
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	cmd := exec.CommandContext(limited, s.binary(), "-test.failfast", "-test.run", "^"+test[strings.LastIndex(test, " ")+1:]+"$")
	cmd.Dir, cmd.Env = s.dir, append(os.Environ(), variable)
	err := cmd.Run()
	if ctx.Err() != nil || cmd.ProcessState == nil {
		return entry{}, cmp.Or(ctx.Err(), err)
	}
	e := entry{Test: test, Outcome: passed, CPU: cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(), Took: time.Since(began)}
	switch {
	case limited.Err() != nil:
		e.Outcome = timedOut
	case err != nil:
		e.Outcome = failed
	}
	return e, nil
}
