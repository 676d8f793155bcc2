package process_test

import (
	"crypto/rand"
	"strings"
	"testing"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/internal/clustertest/process/node"
)

// checkClient checks that a process of a release that knows no clients refuses them with a clear error, and that a client reaches
// it all the same through a current member.
func checkClient(t *testing.T, program, secret string) {
	t.Helper()
	r := &rollout{t: t, program: program, cluster: rand.Text(), secret: secret}
	defer func() {
		for _, p := range r.members {
			if err := p.stop(); err != nil {
				t.Error(err)
			}
		}
	}()
	if err := r.start(released); err != nil {
		t.Fatal(err)
	}
	old, opts := r.members[0], &peercache.NodeOptions{Cluster: r.cluster, Secret: []byte(secret)}
	_, err := peercache.Dial(t.Context(), []string{old.last.URL, strings.Replace(old.last.URL, "127.0.0.1", "localhost", 1)}, opts)
	if err == nil || strings.Count(err.Error(), "too old for Dial") != 2 {
		t.Errorf("Dial at the member's URL and at another name = %v, want that it is too old at both", err)
	}
	if secret == "" { // the current process would refuse the client too
		return
	}
	if err := r.start(current); err != nil {
		t.Fatal(err)
	}
	client, err := peercache.Dial(t.Context(), []string{old.last.URL, r.members[1].last.URL}, opts)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if _, err := old.call(node.Request{Op: node.Get, Cache: node.Copies, Keys: []string{"k"}}); err != nil {
		t.Fatal(err)
	}
	if err := client.Remove(t.Context(), node.Copies, "k"); err != nil {
		t.Error(err)
	}
	if held, err := old.call(node.Request{Op: node.Peek, Cache: node.Copies, Keys: []string{"k"}}); err != nil || held["k"] != "" {
		t.Errorf("after the Remove, the released process has %q, %v", held, err)
	}
	if err := client.Clear(t.Context(), "typo"); err == nil || !strings.Contains(err.Error(), "no member has a cache") {
		t.Errorf("Clear of a cache that neither process has = %v", err)
	}
}
