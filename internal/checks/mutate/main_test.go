package main

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/peercache/peercache/internal/testtier"
)

func write(t *testing.T, files map[string]string) {
	t.Helper()
	for name, content := range files {
		if err := os.WriteFile(name, []byte(content), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

const sample = `package sample

func Fits(n int) bool {
	if n < 0 || n > 9 {
		return false
	}
	return true
}
`

func TestEachConditionAndGuardIsWrapped(t *testing.T) {
	t.Chdir(t.TempDir())
	write(t, map[string]string{"sample.go": sample})
	p, err := instrument([]string{"sample.go"})
	if err != nil {
		t.Fatal(err)
	}
	const want = "if mutateCondition(0, true, false, mutateCondition(1, false, false, " +
		"mutateCondition(2, false, false, n < 0) || mutateCondition(3, false, false, n > 9))) {"
	if got := p.sources["sample.go"]; !strings.Contains(got, want) {
		t.Errorf("the source is\n%s\nwant it to have\n%s", got, want)
	}
}

const sampleWithCalls = `package sample

import "sync"

var (
	mu    sync.Mutex
	Steps []string
)

func note(step string) { Steps = append(Steps, step) }

func Run() int {
	mu.Lock()
	defer mu.Unlock()
	defer note("deferred")
	note("checked")
	switch note("unchecked"); len(Steps) {
	case 0:
		panic("no step")
	default:
		return len(Steps)
	}
}
`

func TestEachCallIsDroppedExceptLocksAndPanics(t *testing.T) {
	t.Chdir(t.TempDir())
	write(t, map[string]string{"sample.go": sampleWithCalls})
	p, err := instrument([]string{"sample.go"})
	if err != nil {
		t.Fatal(err)
	}
	const want = `[sample.go:15: drop the statement defer note("deferred") sample.go:16: drop the call note("checked") ` +
		`sample.go:17: drop the call note("unchecked")]`
	if got := fmt.Sprint(p.mutants); got != want {
		t.Errorf("the mutants are\n%s\nwant\n%s", got, want)
	}
}

func TestDroppedCallSurvivesUnlessTestDependsOnIt(t *testing.T) {
	testtier.Full(t) // it compiles programs
	t.Chdir(t.TempDir())
	const test = `package sample

import "testing"

func TestRun(t *testing.T) {
	Run()
	if Steps[0] != "checked" || Steps[len(Steps)-1] != "deferred" {
		t.Fail()
	}
}
`
	write(t, map[string]string{"go.mod": "module sample\ngo 1.26\n", "sample.go": sampleWithCalls, "a_test.go": test})
	const want = "sample.go:17: drop the call note(\"unchecked\"): has passed 1 tests\n.: 3 mutants, 2 killed, 1 survived\n"
	var got strings.Builder
	if err := run(t.Context(), &got, "journal", []string{"sample.go"}, nil, everything()); err != nil || got.String() != want {
		t.Errorf("run = %v, and reports\n%swant\n%s", err, &got, want)
	}
}

func TestSurvivorIsReportedUntilEditedTestKillsIt(t *testing.T) {
	testtier.Full(t) // it compiles programs
	t.Chdir(t.TempDir())
	testOf := func(wrong string) string {
		return "package sample\nimport \"testing\"\nfunc TestFits(t *testing.T) { if " + wrong + " { t.Fail() } }\n"
	}
	chosen := everything()
	check := func(want string) {
		t.Helper()
		var got strings.Builder
		if err := run(t.Context(), &got, "journal", []string{"sample.go"}, nil, chosen); err != nil || got.String() != want {
			t.Errorf("run = %v, and reports\n%swant\n%s", err, &got, want)
		}
	}
	write(t, map[string]string{"go.mod": "module sample\ngo 1.26\n", "sample.go": sample, "a_test.go": testOf("Fits(-1) || !Fits(0)")})
	chosen.mutants, chosen.tests = regexp.MustCompile(":4: negate"), regexp.MustCompile("Other")
	check("sample.go:4: negate n < 0 || n > 9: has passed 0 tests\n.: 1 mutants, 0 killed, 1 survived\n")
	chosen = everything()
	check("sample.go:4: false for n > 9: has passed 0 tests\n.: 4 mutants, 3 killed, 1 survived\n")
	write(t, map[string]string{"a_test.go": testOf("Fits(10)")}) // only the journal knows that Fits(-1) was tested
	check(".: 4 mutants, 4 killed, 0 survived\n")
}
