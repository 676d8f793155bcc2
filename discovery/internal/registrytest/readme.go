package registrytest

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// WantReadmeShowsExample fails the test unless README.md shows Go code, and each block of it is in
// a file example*_test.go.
func WantReadmeShowsExample(t *testing.T) {
	t.Helper()
	// Lines without their indentation: the page shows parts of functions.
	flat := func(name string) string {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		var b strings.Builder
		for line := range strings.Lines(string(text)) {
			b.WriteString(strings.TrimSpace(line) + "\n")
		}
		return b.String()
	}
	examples, _ := filepath.Glob("example*_test.go") // fails only for a malformed pattern
	var source strings.Builder
	for _, name := range examples {
		source.WriteString(flat(name))
	}
	blocks := strings.Split(flat("README.md"), "```go\n")[1:]
	if len(blocks) == 0 {
		t.Error("README.md shows no code")
	}
	for _, block := range blocks {
		code, _, closed := strings.Cut(block, "```")
		if !closed || !strings.Contains(source.String(), code) {
			t.Errorf("README.md shows code that is not in an example:\n%s", code)
		}
	}
}
