//go:build unix

package blob_test

import (
	"bufio"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/peercache/peercache/blob/internal/servertest"
)

// browserPatience is how long the browser may take for one step on a busy machine.
const browserPatience = time.Minute

// A chromium is a browser without windows, with one page. It takes commands of the DevTools protocol on a pipe.
type chromium struct {
	commands *os.File
	answers  *os.File
	reader   *bufio.Reader // of answers
	session  string
	calls    int

	downloadDir string
	downloads   []string // the states in which downloads have ended, until download takes them
}

type params map[string]any

// startChromium starts a browser that reaches only 127.0.0.1 and trusts a certificate. It skips the test if there is none.
func startChromium(t *testing.T, trusted *x509.Certificate) *chromium {
	t.Helper()
	program, dir, key := servertest.Find(t, "chromium"), t.TempDir(), sha256.Sum256(trusted.RawSubjectPublicKeyInfo)
	cmd := exec.CommandContext(t.Context(), program, "--headless", "--disable-gpu", "--disable-quic", "--no-first-run",
		"--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-dev-shm-usage",
		"--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
		"--ignore-certificate-errors-spki-list="+base64.StdEncoding.EncodeToString(key[:]),
		"--remote-debugging-pipe", "--user-data-dir="+dir, "about:blank")
	if os.Geteuid() == 0 {
		cmd.Args = append(cmd.Args, "--no-sandbox") // or it does not start; this is not the sandbox of a page's policy
	}
	theirCommands, commands, err := os.Pipe()
	must(t, err)
	answers, theirAnswers, err := os.Pipe()
	must(t, err)
	b := &chromium{commands: commands, answers: answers, reader: bufio.NewReader(answers), downloadDir: t.TempDir()}
	cmd.Env = append(os.Environ(), "TMPDIR="+dir, "HOME="+dir)
	cmd.ExtraFiles = []*os.File{theirCommands, theirAnswers}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	must(t, cmd.Start())
	theirCommands.Close()
	theirAnswers.Close()
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // with its renderers, so that the directory can be removed
		_ = cmd.Wait()
		commands.Close()
		answers.Close()
	})
	var target struct{ TargetID, SessionID string }
	must(t, b.call("Browser.setDownloadBehavior", params{"behavior": "allow", "downloadPath": b.downloadDir, "eventsEnabled": true}, nil))
	must(t, b.call("Target.createTarget", params{"url": "about:blank"}, &target))
	must(t, b.call("Target.attachToTarget", params{"targetId": target.TargetID, "flatten": true}, &target))
	b.session = target.SessionID
	return b
}

// call sends a command, and decodes its result into result unless that is nil.
func (b *chromium) call(method string, p params, result any) error {
	b.calls++
	command, err := json.Marshal(struct {
		ID      int    `json:"id"`
		Session string `json:"sessionId,omitempty"`
		Method  string `json:"method"`
		Params  params `json:"params,omitempty"`
	}{b.calls, b.session, method, p})
	if err != nil {
		return err
	}
	if _, err := b.commands.Write(append(command, 0)); err != nil {
		return err
	}
	for {
		switch m, err := b.receive(); {
		case err != nil:
			return fmt.Errorf("%s: %w", method, err)
		case m.ID != b.calls:
		case m.Error != nil:
			return fmt.Errorf("%s: %s", method, m.Error)
		case result == nil:
			return nil
		default:
			return json.Unmarshal(m.Result, result)
		}
	}
}

// A browserMessage is the answer to a command, or an event.
type browserMessage struct {
	ID            int
	Result, Error json.RawMessage
	Method        string
	Params        struct{ State string }
}

func (b *chromium) receive() (m browserMessage, err error) {
	if err := b.answers.SetReadDeadline(time.Now().Add(browserPatience)); err != nil {
		return m, err
	}
	text, err := b.reader.ReadBytes(0)
	if err != nil {
		return m, err
	}
	err = json.Unmarshal(text[:len(text)-1], &m)
	if m.Method == "Browser.downloadProgress" && m.Params.State != "inProgress" {
		b.downloads = append(b.downloads, m.Params.State)
	}
	return m, err
}

// eval returns the value of a JavaScript expression as text. It also works in a page that may run no scripts.
func (b *chromium) eval(expression string) (string, error) {
	var answer struct {
		Result           struct{ Value any }
		ExceptionDetails json.RawMessage
	}
	err := b.call("Runtime.evaluate", params{"expression": expression, "awaitPromise": true, "returnByValue": true}, &answer)
	if err == nil && answer.ExceptionDetails != nil {
		err = fmt.Errorf("%s", answer.ExceptionDetails)
	}
	return fmt.Sprint(answer.Result.Value), err
}

// want fails the test unless an expression has a value now.
func (b *chromium) want(t *testing.T, expression, want string) {
	t.Helper()
	if got, err := b.eval(expression); err != nil || got != want {
		t.Errorf("%s = %s, %v; want %s", expression, got, err, want)
	}
}

// await waits until an expression is true. Errors do not end the wait, because the browser may be between two pages.
func (b *chromium) await(t *testing.T, expression string) {
	t.Helper()
	for end := time.Now().Add(browserPatience); ; <-time.After(20 * time.Millisecond) {
		got, err := b.eval("Boolean(" + expression + ")")
		if got == "true" {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("%s is still false, error %v", expression, err)
		}
	}
}

// visit loads a page.
func (b *chromium) visit(t *testing.T, url string) {
	t.Helper()
	must(t, b.call("Page.navigate", params{"url": url}, nil))
	b.await(t, fmt.Sprintf("location.href === %q && document.readyState === 'complete'", url))
}

// awaitPDF waits until the browser's viewer has opened a file, for which it makes a frame in a process of its own.
func (b *chromium) awaitPDF(t *testing.T, url string) {
	t.Helper()
	type target struct{ Type, URL string }
	var found struct{ TargetInfos []target }
	for end := time.Now().Add(browserPatience); !slices.Contains(found.TargetInfos, target{"iframe", url}); <-time.After(50 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("no viewer has opened %s; the frames are %v", url, found.TargetInfos)
		}
		must(t, b.call("Target.getTargets", nil, &found))
	}
}

// download goes to a URL that the browser saves, and reports whether the browser takes the file for complete.
func (b *chromium) download(t *testing.T, url string) (isComplete bool) {
	t.Helper()
	b.downloads = nil
	must(t, b.call("Page.navigate", params{"url": url}, nil))
	for len(b.downloads) == 0 {
		_, err := b.receive()
		must(t, err)
	}
	return b.downloads[0] == "completed"
}
