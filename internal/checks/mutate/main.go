// Mutate finds the conditions and calls that no test depends on. It negates each condition of some files, drops each guard, and drops
// each call whose results are not used, one at a time. A mutant that no test fails with has "survived": either a test is missing, or
// the code only saves work.
//
//	PEERCACHE_TEST=processes go run ./internal/checks/mutate [-for 10m] [-then 'package ...'] file.go ...
//
// It compiles all mutants of a package into one test binary, by the flag -overlay of go test, so the sources stay as they are.
// Then it runs each test once to learn which mutants would make a difference in it, and tries a mutant only with those tests,
// the quickest first. The package's own tests come first. Those of -then run only on the survivors.
//
// A survivor that can break a promise needs a test. Guards against races, bounds and optimizations stay. An empty THEN
// leaves out the tests of clusters:
//
//	make mutate FILES=internal/peers/view.go THEN=
//
// Tests of clusters are slow. To try a few survivors on a few of them, choose both by regular expressions:
//
//	make mutate FILES=internal/store/read.go FLAGS="-only 'isInDoubt|read.go:97:' -run 'CutOff|Doubt' -timeout 2s"
//
// FLAGS="-only ': drop the '" tries only the dropped calls.
//
// Each result is appended to a journal. So a run may be interrupted and resumed, and after a file of tests was edited,
// only its tests run on the survivors. A mutant stays killed until you delete the journal.
//
// A mutant may lack the guard that keeps a test's requests on loopback. On Linux, run this in a network namespace of its own:
//
//	unshare -rn sh -c 'ip link set lo up && make mutate'
package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// A choice says which mutants are tried with which tests.
type choice struct {
	mutants, tests *regexp.Regexp
	timeout        time.Duration // a test that takes longer without a mutant is left out
}

// everything leaves out only the tests that go test would end.
func everything() choice {
	return choice{regexp.MustCompile(""), regexp.MustCompile(""), 10 * time.Minute}
}

func (c choice) has(m mutant) bool { return c.mutants.MatchString(m.String()) }

func main() {
	path := flag.String("journal", "mutants.out", "the file with the results so far")
	then := flag.String("then", "", "further packages whose tests run on the survivors, separated by spaces")
	limit := flag.Duration("for", 1000*time.Hour, "stop after this time, and report what is known")
	chosen := everything()
	flag.TextVar(chosen.mutants, "only", chosen.mutants, "try only the mutants whose line in the report matches this `regexp`")
	flag.TextVar(chosen.tests, "run", chosen.tests, "run only the tests whose name matches this `regexp`")
	flag.DurationVar(&chosen.timeout, "timeout", chosen.timeout, "leave out the tests that take longer without a mutant")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	ctx, cancel := context.WithTimeout(ctx, *limit)
	err := run(ctx, os.Stdout, *path, flag.Args(), strings.Fields(*then), chosen)
	cancel()
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "mutate:", err)
		os.Exit(1)
	}
}

// run mutates files package by package, and reports on each mutant that is not killed.
func run(ctx context.Context, out io.Writer, journalPath string, files, then []string, chosen choice) error {
	j, err := readJournal(journalPath)
	if err != nil {
		return err
	}
	byDir := make(map[string][]string)
	for _, file := range files {
		if !strings.HasSuffix(file, "_test.go") {
			byDir[filepath.Dir(file)] = append(byDir[filepath.Dir(file)], filepath.Clean(file))
		}
	}
	for _, dir := range slices.Sorted(maps.Keys(byDir)) {
		mutated, err := instrument(byDir[dir])
		if err != nil {
			return err
		}
		mutants := slices.DeleteFunc(slices.Clone(mutated.mutants), func(m mutant) bool { return !chosen.has(m) })
		for _, pkg := range append([]string{dir}, then...) {
			if ctx.Err() != nil || !slices.ContainsFunc(mutants, j.isAlive) {
				break
			}
			if err := trySuite(ctx, out, j, mutated, filepath.Clean(pkg), chosen); err != nil && ctx.Err() == nil {
				return err
			}
		}
		report(out, j, dir, mutants, ctx.Err() == nil)
	}
	return nil
}

func report(out io.Writer, j *journal, dir string, mutants []mutant, isComplete bool) {
	alive := slices.DeleteFunc(slices.Clone(mutants), func(m mutant) bool { return !j.isAlive(m) })
	slices.SortStableFunc(alive, func(a, b mutant) int { return cmp.Or(cmp.Compare(a.file, b.file), cmp.Compare(a.line, b.line)) })
	for _, m := range alive {
		fmt.Fprintf(out, "%s: has passed %d tests\n", m, len(j.passed[m.key]))
	}
	rest := "survived"
	if !isComplete {
		rest = "are alive, and not all tests have run"
	}
	fmt.Fprintf(out, "%s: %d mutants, %d killed, %d %s\n", dir, len(mutants), len(mutants)-len(alive), len(alive), rest)
}
