package rules_test

import (
	"errors"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/peercache/peercache/internal/testtier"
)

// What pages show and name has to exist: code, files, headings and lines of the log.

// Lines are compared without their indentation, because pages show parts of functions and comments.
func flat(text string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		b.WriteString(strings.TrimSpace(strings.TrimPrefix(line, "//\t")) + "\n")
	}
	return b.String()
}

// readPage returns the text of a file, whose name is relative to the root of the repository.
func readPage(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(path.Join("../../..", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// isExample reports whether pages may show the code of a file.
func isExample(name string) bool {
	return strings.Contains(name, "example") ||
		name == "compat/groupcache/groupcache.go" || name == "telemetry/peercacheotel/peercacheotel_test.go"
}

// sketches has the beginnings of the blocks of code that no example has, because they need a server or a further module.
var sketches = map[string][]string{
	"invalidation/postgres/README.md":   {"config, err := pgx.ParseConfig(", "prometheus.MustRegister("},
	"telemetry/peercacheotel/README.md": {"reader := metric.NewPeriodicReader("},
}

// This covers all pages, also the READMEs of the other modules.
func TestPagesShowCodeOfTheExamples(t *testing.T) {
	var examples strings.Builder
	eachFile(t, ".go", func(name, text string) {
		if isExample(name) {
			examples.WriteString(flat(text))
		}
	})
	checked := 0
	eachFile(t, ".md", func(name, text string) {
		for _, block := range strings.Split(flat(text), "```go\n")[1:] {
			code, _, closed := strings.Cut(block, "```")
			if slices.ContainsFunc(sketches[name], func(start string) bool { return strings.HasPrefix(code, start) }) {
				continue
			}
			checked++
			if !closed || !strings.Contains(examples.String(), code) {
				t.Errorf("%s shows code that is not in the examples:\n%s", name, code)
			}
		}
	})
	if checked < 50 {
		t.Errorf("only %d blocks of code were compared: the test proves nothing", checked)
	}
}

var (
	heading     = regexp.MustCompile(`(?m)^#+ (.*)$`)
	notInAnchor = regexp.MustCompile("[^a-z0-9 _-]")
)

// follow returns an error if a link leads nowhere. The link is the name of a file or directory, relative to the root of the
// repository, and may end in the anchor of a heading.
func follow(link string) error {
	name, anchor, _ := strings.Cut(link, "#")
	file := path.Join("../../..", name)
	if anchor == "" {
		_, err := os.Stat(file)
		return err
	}
	page, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	for _, match := range heading.FindAllStringSubmatch(string(page), -1) {
		words := notInAnchor.ReplaceAllString(strings.ToLower(match[1]), "")
		if strings.ReplaceAll(words, " ", "-") == anchor {
			return nil
		}
	}
	return errors.New("the page has no such heading")
}

func TestLinksOfPagesLeadSomewhere(t *testing.T) {
	testtier.Slow(t)
	links := regexp.MustCompile(`\]\(([^)\s]+)\)`)
	checked := 0
	eachFile(t, ".md", func(name, text string) {
		for _, match := range links.FindAllStringSubmatch(text, -1) {
			link := match[1]
			if strings.Contains(link, "://") || strings.HasPrefix(link, "mailto:") {
				continue
			}
			checked++
			target := path.Dir(name) + "/" + link
			if strings.HasPrefix(link, "#") {
				target = name + link
			}
			if err := follow(target); err != nil {
				t.Errorf("%s links to %s: %v", name, link, err)
			}
		}
	})
	if checked < 50 {
		t.Errorf("only %d links were checked: the test proves nothing", checked)
	}
}

// threeCells matches the first word of each of the next three cells of a table.
const threeCells = ` (\S+) [^|]*\| (\S+) [^|]*\| (\S+) [^|]*\|`

// headlines are the figures of the README, each with its source. The groups of the two patterns must match the same figures.
// The patterns see only the prose of a page.
var headlines = []struct{ readme, page, there string }{
	{
		`sent (\S+) extra queries.*? groupcache sent ([\d,]+)`, "docs/benchmarks.md",
		`all five restart, one by one \| peercache \|(?:[^|]+\|){4} (\S+) \| \| \| groupcache \|(?:[^|]+\|){4} (\S+) \|`,
	},
	{`(\S+) request failed`, "docs/benchmarks.md", `one is killed[^|]+\| peercache \| (\S+) \|`},
	{`(\S+) request failed`, "docs/benchmarks.md", `\| .kill -9. \|(?:[^|]+\|){3} (\S+) \|`},
	{`With .Replicas: 1., (\S+) were`, "docs/benchmarks.md", `\[with .Replicas: 1.\] \|(?:[^|]+\|){4} (\S+) \|`},
	{`A hit\] takes about (\S+) µs`, "docs/benchmarks.md", `A hit takes about (\S+) µs`},
	{`a fetch\] (\S+) µs`, "docs/benchmarks.md", `p99, µs \|\S* \|\S+ \| \S+peercache\S+ \| (\S+) \|`},
	{`up to (\S+) processes`, "docs/limits.md", `made for up to (\S+) processes`},
	{`ran \[(\S+) real processes\] without load`, "docs/benchmarks.md", `real processes in the benchmarks has (\d+)`},
	{`Under load, we ran (\S+) real processes`, "docs/benchmarks.md", `on this page ran up to (\d+)`},
	{`and (\d+) in simulated time`, "docs/benchmarks.md", `With 50, 100 and (\d+) processes, a rollout`},
	{`about (\S+) ms of CPU time`, "docs/benchmarks.md", `\| 500 \| (\S+) \|`},
	{`and (\S+) ms if it is quiet`, "docs/benchmarks.md", `\| 30 \| (\S+) \|`},
	{`anywhere in a cluster of (\d+)`, "docs/sizing.md", `measured with (\d+) processes`},
	{`about (\S+) s for each replaced process`, "docs/sizing.md", `a replacement costs each \[about (\S+) s of CPU`},
	{`takes about (\S+) times its size limit`, "docs/benchmarks.md", `takes about (\S+) times .MaxBytes`},
	{`\| (4) processes, (1) % writes \|` + threeCells, "docs/benchmarks.md", `fit \| (4) \| (1) % \| 1,000 \|` + threeCells},
	{`\| (16) processes, (1) % writes \|` + threeCells, "docs/benchmarks.md", `fit \| (16) \| (1) % \| 4,000 \|` + threeCells},
	{`\| (16) processes, (1) % writes, little traffic \|` + threeCells, "docs/benchmarks.md", `fit \| (16) \| (1) % \| 1,000 \|` + threeCells},
	{`with writes to keys that nobody holds \|` + threeCells, "docs/benchmarks.md", `nobody holds \| 16 \| 1 % \| 1,000 \|` + threeCells},
	{`\| (16) processes, (10) % writes \|` + threeCells, "docs/benchmarks.md", `fit \| (16) \| (10) % \| 2,000 \|` + threeCells},
	{`Modules:\S+ (\d+), of which (\d+)`, "docs/footprint.md", `links (\d+) modules.*?(\d+) of them`},
	{`Size:\S+ (\S+) MB in the binary.*?, and (\S+) MB with`, "docs/footprint.md", `A cache adds (\S+) MB.*? with a node (\S+) MB`},
	{`takes (\S+) % of a core`, "docs/footprint.md", `cluster of 3 \|(?:[^|]+\|){3} (\S+) `},
	{`(\S+) MiB of private memory`, "docs/footprint.md", `cluster of 3 \|[^|]+\| (\S+) `},
}

func TestFiguresOfReadmeEqualThoseOfPages(t *testing.T) {
	readme := prose(t, "README.md")
	unchecked := []byte(readme)
	for _, h := range headlines {
		pattern := regexp.MustCompile(h.readme)
		got := pattern.FindStringSubmatch(readme)
		want := regexp.MustCompile(h.there).FindStringSubmatch(prose(t, h.page))
		if got == nil || want == nil {
			t.Errorf("README.md has %q for %#q, and %s has %q for %#q: want a match in both", got, h.readme, h.page, want, h.there)
			continue
		}
		if !slices.EqualFunc(got[1:], want[1:], isSameFigure) {
			t.Errorf("README.md says %q, want %q as in %s", got[0], want[1:], h.page)
		}
		for group := range slices.Chunk(pattern.FindStringSubmatchIndex(readme)[2:], 2) {
			clear(unchecked[group[0]:group[1]])
		}
	}

	notFigures := regexp.MustCompile("`[^`]*`|MPL-2\\.0|License 2\\.0")
	for _, figure := range regexp.MustCompile(`\bv?\d[\d,.]*`).FindAll(notFigures.ReplaceAll(unchecked, nil), -1) {
		t.Errorf("README.md has the figure %s, which has no row in headlines", figure)
	}
}

// prose returns a page without its fenced code and the targets of its links, and with one blank for each run of white space.
func prose(t *testing.T, name string) string {
	t.Helper()
	text := regexp.MustCompile("(?s)```.*?```").ReplaceAllString(readPage(t, name), "")
	text = regexp.MustCompile(`\]\([^)\s]+\)`).ReplaceAllString(text, "]")
	return strings.Join(strings.Fields(text), " ")
}

// isSameFigure reports whether the README quotes a figure correctly. It may round the decimals, and write 0 as a word.
func isSameFigure(quoted, source string) bool {
	if quoted == "no" || quoted == "none" {
		return source == "0"
	}
	_, decimals, _ := strings.Cut(quoted, ".")
	if number, err := strconv.ParseFloat(source, 64); err == nil {
		return quoted == strconv.FormatFloat(number, 'f', len(decimals), 64)
	}
	return quoted == source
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
