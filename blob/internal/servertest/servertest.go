// Package servertest starts real origin servers on loopback, for the tests of blob and blob/s3.
package servertest

import (
	"bytes"
	"net"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/peercache/peercache/internal/testtier"
)

// patience is how long a server may take to start on a busy machine.
const patience = time.Minute

// Find returns the path of a program, or skips the test. Debian keeps servers outside of the PATH of most users.
func Find(t *testing.T, program string) string {
	t.Helper()
	testtier.Processes(t)
	for _, name := range []string{program, "/usr/sbin/" + program} {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	t.Skipf("!!! NOT TESTED: %s is not installed", program)
	return ""
}

// Start runs a server until the test ends, and returns when it accepts connections at addr. The server gets only the
// variables of env, so that no setting of the user's leads it to another host.
func Start(t *testing.T, addr string, env []string, program string, args ...string) {
	t.Helper()
	var output bytes.Buffer
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH"), "TMPDIR=" + os.Getenv("TMPDIR")}, env...)
	cmd.Stdout, cmd.Stderr = &output, &output
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = cmd.Wait() // the end of the test's context kills it
	}()
	t.Cleanup(func() {
		<-ended
		if t.Failed() {
			t.Logf("the output of %s:\n%s", program, &output)
		}
	})
	for late := time.After(patience); ; {
		if conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", addr); err == nil {
			_ = conn.Close() // nothing was written
			return
		}
		select {
		case <-time.After(10 * time.Millisecond):
		case <-ended:
			t.Fatalf("%s has ended", program)
		case <-late:
			t.Fatalf("%s does not listen at %s", program, addr)
		}
	}
}
