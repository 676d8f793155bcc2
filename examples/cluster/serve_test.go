//go:build linux || darwin || freebsd

package main

import (
	"bufio"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/peercache/peercache/internal/testflag"
)

// asProgram in the environment makes the test binary run the program, and the
// nodes that it starts.
const asProgram = "PEERCACHE_EXAMPLE_CLUSTER"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
		return
	}
	os.Exit(m.Run())
}

// The keys of -serve are pressed in the real program, and its page shows what
// happens.
func TestKeysOfServe(t *testing.T) {
	if !*testflag.Full {
		t.Skip("takes eight seconds: use -full")
	}
	t.Parallel()
	goroot := t.TempDir()
	for _, name := range []string{"builtin", "one", "two"} {
		dir := filepath.Join(goroot, "src", name)
		if err := os.MkdirAll(dir, 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, name+".go"), []byte("package "+name+"\n\n// F is a function.\nfunc F() {}\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), exe, "-serve", "-duration", "0", "-nodes", "3", "-goroot", goroot)
	cmd.Env = append(os.Environ(), asProgram+"=1", "TERM=dumb")
	cmd.Stderr = t.Output()
	keys, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	lines := bufio.NewScanner(io.TeeReader(out, t.Output()))
	line := func(with string) string {
		t.Helper()
		for lines.Scan() {
			if strings.Contains(lines.Text(), with) {
				return lines.Text()
			}
		}
		t.Fatalf("the program has ended without a line with %q", with)
		return ""
	}
	press := func(key, want string) (url string) {
		t.Helper()
		if _, err := io.WriteString(keys, key+"\n"); err != nil {
			t.Fatal(err)
		}
		said := line(want)
		return said[strings.LastIndexByte(said, ' ')+1:]
	}

	page := strings.TrimSpace(line(statusPath))
	line("edit all texts")
	added := press("a", "added node 4, http://")
	awaitNode(t, page, added, true)
	if killed := press("k", "killed node 4, http://"); killed != added {
		t.Errorf("killed %s, want the last one, %s", killed, added)
	}
	awaitNode(t, page, added, false)
	press("s", "each load takes 2s more")
	press("s", "each load takes 0s more")
	press("e", "edition 1 of all texts")
	press("x", `"x" is none of`)
	paused := press("p", "paused node 3, http://")
	client := http.Client{Timeout: 200 * time.Millisecond}
	for end := time.Now().Add(time.Second); ; { // a signal takes a moment
		resp, err := client.Get(paused) //nolint:noctx // has a timeout
		if err != nil {
			break
		}
		resp.Body.Close()
		if time.Now().After(end) {
			t.Fatal("the paused process answers")
		}
	}

	// The paused process leaves like the others.
	if err := cmd.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	for lines.Scan() {
	}
	if err := cmd.Wait(); err != nil {
		t.Errorf("after Ctrl-C: %v", err)
	}
}

// awaitNode waits until the page says that a process answers, or that it does
// not.
func awaitNode(t *testing.T, page, url string, answers bool) {
	t.Helper()
	for deadline := time.Now().Add(20 * time.Second); time.Now().Before(deadline); <-time.After(50 * time.Millisecond) {
		resp, err := http.Get(page + "?format=json") //nolint:noctx // the test ends the program
		if err != nil {
			t.Fatal(err)
		}
		var cluster struct{ Nodes []struct{ URL, Error string } }
		err = json.NewDecoder(resp.Body).Decode(&cluster)
		resp.Body.Close()
		if err != nil {
			t.Fatal(err)
		}
		for _, n := range cluster.Nodes {
			if n.URL == url && (n.Error == "") == answers {
				return
			}
		}
	}
	t.Fatalf("the page does not say that %s answers: %t", url, answers)
}
