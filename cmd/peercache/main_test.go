package main

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/status"
)

// The tests run the commands against the page of a node without peers. Package status tests clusters.

func TestCommands(t *testing.T) {
	node, err := peercache.NewNode("http://127.0.0.1:1", nil)
	if err != nil {
		t.Fatal(err)
	}
	load := func(_ context.Context, key string) (string, error) { return "value of " + key, nil }
	users := peercache.New("users", peercache.TTL(time.Minute, load), &peercache.Options{Node: node})
	page := httptest.NewServer(status.Handler(node, &status.Options{Actions: true, ShowKeys: true}))
	defer page.Close()
	readOnly := httptest.NewServer(status.Handler(node, nil))
	defer readOnly.Close()
	moved := httptest.NewServer(http.RedirectHandler(page.URL, http.StatusMovedPermanently))
	defer moved.Close()

	for _, test := range []struct {
		args string // URL stands for the page
		code int
		text string // what the output contains
		left string // of the keys a1, a2 and b
	}{
		{"", exitUsage, "usage:", "a1 a2 b"},
		{"status", exitUsage, "usage:", "a1 a2 b"},
		{"key URL users", exitUsage, "usage:", "a1 a2 b"},
		{"remove URL users", exitUsage, "usage:", "a1 a2 b"},
		{"remove -prefix URL users a b", exitUsage, "usage:", "a1 a2 b"},
		{"remove URL users -prefix b", exitUsage, "usage:", "a1 a2 b"},
		{"status MOVED", exitNotWell, "in no cluster", "a1 a2 b"},
		{"remove MOVED users b", exitFailed, "nothing was removed", "a1 a2 b"},
		{"destroy URL users", exitUsage, "usage:", "a1 a2 b"},
		{"status ftp://x", exitFailed, "no http or https URL", "a1 a2 b"},
		{"status 10.0.0.5:6060/", exitFailed, "no http or https URL", "a1 a2 b"},
		{"status URL", exitNotWell, "This process is in no cluster", "a1 a2 b"},
		{"key URL users a1", exitOK, "the entry", "a1 a2 b"},
		{"key URL users c", exitNotWell, "nothing", "a1 a2 b"},
		{"key URL others a1", exitFailed, "there is no cache", "a1 a2 b"},
		{"remove URL users a1 b", exitOK, "removed from all", "a2"},
		{"remove -prefix URL users a", exitOK, "removed from all", "b"},
		{"clear URL users", exitOK, "removed from all", ""},
		{"key READONLY users a1", exitFailed, "ShowKeys", "a1 a2 b"},
		{"clear READONLY users", exitFailed, "Actions", "a1 a2 b"},
	} {
		for _, key := range []string{"a1", "a2", "b"} {
			if _, err := users.Get(t.Context(), key); err != nil {
				t.Fatal(err)
			}
		}
		args := strings.Fields(strings.NewReplacer("URL", page.URL, "READONLY", readOnly.URL, "MOVED", moved.URL).Replace(test.args))
		var out bytes.Buffer
		if code := run(t.Context(), args, &out, &out); code != test.code || !strings.Contains(out.String(), test.text) {
			t.Errorf("%s: exit status %d, want %d and %q:\n%s", test.args, code, test.code, test.text, &out)
		}
		var left []string
		for _, key := range []string{"a1", "a2", "b"} {
			if _, ok := users.Peek(key); ok {
				left = append(left, key)
			}
		}
		if got := strings.Join(left, " "); got != test.left {
			t.Errorf("%s: %q is left, want %q", test.args, got, test.left)
		}
	}
}

func TestAnswersOfClusterAreShown(t *testing.T) {
	for _, test := range []struct {
		command, answer string
		code            int
		text            string
	}{
		{"remove", `{"Unacknowledged": {"http://b": "no answer"}}`, exitNotWell, "http://b: no answer"},
		{"remove", `{"message": "please log in"}`, exitFailed, "not the page"},
		{"key", `{"Processes": [{"Found": true}, {"Found": true, "Copy": true, "Differs": true}]}`, exitOK, "a copy, with another value"},
	} {
		page := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, test.answer) }))
		var out bytes.Buffer
		if code := run(t.Context(), []string{test.command, page.URL, "users", "42"}, &out, &out); code != test.code || !strings.Contains(out.String(), test.text) {
			t.Errorf("%s: exit status %d, want %d and %q:\n%s", test.answer, code, test.code, test.text, &out)
		}
		page.Close()
	}
}
