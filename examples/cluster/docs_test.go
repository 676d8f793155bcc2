package main

import (
	"errors"
	"io/fs"
	"strings"
	"testing"
)

func TestPageDocumentsItsKey(t *testing.T) {
	docs, err := openDocs(t.Context(), "")
	if err != nil {
		t.Fatal(err)
	}
	for key, want := range map[string]string{
		"errors":                   "package errors // import \"errors\"\n\nPackage errors implements",
		"io.Reader":                "\n\ntype Reader interface {\n\tRead(p []byte) (n int, err error)\n}\n\nReader is the interface",
		"io.EOF":                   "\"io\"\n\nvar EOF = errors.New(\"EOF\")\n\nEOF is the error",
		"container/list.New":       "\"container/list\"\n\nfunc New() *List\n\nNew returns",
		"container/list.List.Init": "func (l *List) Init() *List\n\nInit initializes",
		"builtin.len":              "func len(v Type) int\n",
	} {
		if got, err := docs.page(key); err != nil || !strings.Contains(got, want) {
			t.Errorf("page(%q) = %q, %v, want it to contain %q", key, got, err, want)
		}
	}
	for _, key := range []string{
		"", "..", "/io", "io/", "io/../io", "../src/io", `io\fs`, "internal/abi", "cmd/go",
		"no/such/package", "archive", "io.", "io.reader", "io.Reader.NoSuchMethod",
	} {
		if got, err := docs.page(key); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("page(%q) = %q, %v, want fs.ErrNotExist", key, got, err)
		}
	}
}

func TestWrongGorootNamesTheFlag(t *testing.T) {
	if _, err := newDemo(t.Context(), config{goroot: t.TempDir(), keys: 1}, t.Output()); err == nil || !strings.Contains(err.Error(), "-goroot") {
		t.Errorf("newDemo in an empty directory = %v, want an error that names -goroot", err)
	}
}
