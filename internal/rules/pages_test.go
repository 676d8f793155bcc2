package rules_test

import (
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/peercache/peercache/internal/testtier"
)

// What pages show and name has to exist: code, files, headings and lines of the log.

// Lines are compared without their indentation, because pages show parts of functions.
func flat(text string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		b.WriteString(strings.TrimSpace(line) + "\n")
	}
	return b.String()
}

// readPage returns the text of a file, whose name is relative to the root of the repository.
func readPage(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(path.Join("../..", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// The modules beside this one check their own pages.
func isPage(name string) bool { return name == "README.md" || path.Dir(name) == "docs" }

func TestPagesShowCodeOfTheExamples(t *testing.T) {
	var examples strings.Builder
	eachFile(t, ".go", func(name, text string) {
		if base := path.Base(name); strings.HasPrefix(base, "example") || strings.HasPrefix(name, "examples/") {
			examples.WriteString(flat(text))
		}
	})
	checked := 0
	eachFile(t, ".md", func(name, text string) {
		if !isPage(name) {
			return
		}
		for _, block := range strings.Split(text, "```go\n")[1:] {
			code, _, closed := strings.Cut(block, "```")
			checked++
			if !closed || !strings.Contains(examples.String(), flat(code)) {
				t.Errorf("%s shows code that is not in the examples:\n%s", name, code)
			}
		}
	})
	if checked < 5 {
		t.Errorf("only %d blocks of code were compared: the test proves nothing", checked)
	}
}

func TestLinksOfPagesLeadSomewhere(t *testing.T) {
	testtier.Slow(t)
	links := regexp.MustCompile(`\]\(([^)\s]+)\)`)
	headings := regexp.MustCompile(`(?m)^#+ (.*)$`)
	noAnchor := regexp.MustCompile("[^a-z0-9 _-]")
	checked := 0
	eachFile(t, ".md", func(name, text string) {
		for _, match := range links.FindAllStringSubmatch(text, -1) {
			target, anchor, _ := strings.Cut(match[1], "#")
			if strings.Contains(target, "://") || strings.HasPrefix(target, "mailto:") {
				continue
			}
			checked++
			file := path.Join("../..", path.Dir(name), target)
			if target == "" {
				file = path.Join("../..", name)
			}
			if _, err := os.Stat(file); err != nil {
				t.Errorf("%s links to %s: %v", name, match[1], err)
				continue
			}
			if anchor == "" {
				continue
			}
			page, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			if !slices.ContainsFunc(headings.FindAllStringSubmatch(string(page), -1), func(heading []string) bool {
				return strings.ReplaceAll(noAnchor.ReplaceAllString(strings.ToLower(heading[1]), ""), " ", "-") == anchor
			}) {
				t.Errorf("%s links to %s, which has no such heading", name, match[1])
			}
		}
	})
	if checked < 50 {
		t.Errorf("only %d links were checked: the test proves nothing", checked)
	}
}

// headlines are the figures of the README. The groups of the two patterns must match the same text.
// The patterns see each run of white space as one blank.
var headlines = []struct{ readme, page, there string }{
	{`with (\S+) entries \[cost`, "deploys.md", `hold (\S+) entries`},
	{`\[cost (\S+) loads\]\S+ and (\S+) with groupcache`, "deploys.md", `all five restart, one by one \| peercache \|(?:[^|]+\|){4} (\S+) \| \| \| groupcache \|(?:[^|]+\|){4} (\S+) \|`},
	{`(\S+) Gets and`, "deploys.md", `one is killed[^|]+\| peercache \| (\S+) \|`},
	{`(\S+) Removes failed`, "deploys.md", `kill -9. \|(?:[^|]+\|){3} (\S+) \| \d+ \(`},
	{`at about (\S+) ms of CPU time`, "deploys.md", `plan with (\S+) ms`},
	{`That cost (\S+) loads`, "deploys.md", `one is killed[^|]+\| peercache \|(?:[^|]+\|){4} (\S+) \|`},
	{`the kill cost (\S+) loads`, "deploys.md", `kill-replica.svg\) \|(?:[^|]+\|){4} (\S+) \|`},
	{`a request takes (\S+) times the CPU time`, "benchmarks.md", `takes peercache (\S+) times the CPU time of Redis`},
	{`and (\S+) times that of Redis`, "benchmarks.md", `and (\S+) times that of Redis with client`},
	{`\[about (\S+) times .MaxBytes`, "benchmarks.md", `takes about (\S+) times .MaxBytes`},
	{`Size:\S+ (\S+) MB in the binary.*?, and (\S+) MB with`, "footprint.md", `A cache adds (\S+) MB.*? with a node (\S+) MB`},
	{`has (\S+) goroutines, and takes (\S+) MiB and (\S+) %`, "footprint.md", `cluster of 3 \| (\S+) [^|]*\| (\S+) [^|]*\| (\S+) `},
	{`up to (\S+) processes`, "operations.md", `made for up to (\S+) processes`},
}

func TestFiguresOfReadmeEqualThoseOfPages(t *testing.T) {
	read := func(name string) string { return strings.Join(strings.Fields(readPage(t, name)), " ") }
	readme := read("README.md")
	unchecked := []byte(readme)
	for _, h := range headlines {
		pattern := regexp.MustCompile(h.readme)
		got, want := pattern.FindStringSubmatch(readme), regexp.MustCompile(h.there).FindStringSubmatch(read("docs/"+h.page))
		if got == nil || want == nil {
			t.Errorf("README.md has %q for %#q, and docs/%s has %q for %#q: want a match in both", got, h.readme, h.page, want, h.there)
			continue
		}
		if !slices.Equal(got[1:], want[1:]) {
			t.Errorf("README.md says %q, want %q as in docs/%s", got[0], want[1:], h.page)
		}
		at := pattern.FindStringIndex(readme)
		clear(unchecked[at[0]:at[1]])
	}

	_, section, ok := strings.Cut(string(unchecked), "## What you get")
	if !ok {
		t.Fatal("README.md has no section of headlines: the test proves nothing")
	}
	section, _, _ = strings.Cut(section, "## ")
	section = regexp.MustCompile("`[^`]*`").ReplaceAllString(section, "")
	for _, figure := range regexp.MustCompile(`\d[\d,.]*`).FindAllString(section, -1) {
		t.Errorf("README.md has the figure %s, which has no row in headlines", figure)
	}
}

func TestExplainedLogLinesAreLogged(t *testing.T) {
	_, table, _ := strings.Cut(readPage(t, "docs/troubleshooting.md"), "## Lines in the log")
	rows := regexp.MustCompile(`(?m)^\| ([^|]+) \|`).FindAllStringSubmatch(table, -1)
	if len(rows) < 10 {
		t.Fatalf("%d rows: the test proves nothing", len(rows))
	}
	var sources strings.Builder
	eachFile(t, ".go", func(name, text string) {
		if !strings.HasSuffix(name, "_test.go") {
			sources.WriteString(text)
		}
	})
	for _, row := range rows[1:] {
		if !strings.Contains(sources.String(), "peercache: "+row[1]) {
			t.Errorf("docs/troubleshooting.md explains %q, which is never logged", row[1])
		}
	}
}
