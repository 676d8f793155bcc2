package postgres

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/peercache/peercache"
)

func TestKeyThatCannotMatchIsLoggedOnceAndEndsNoConnection(t *testing.T) {
	invalid := fmt.Errorf("%w: no key has that text", peercache.ErrInvalidKey)
	partial := &peercache.PartialError{Peers: map[string]error{"http://10.0.0.1": context.DeadlineExceeded}}
	for partials, answer := range []error{invalid, errors.Join(invalid, partial)} {
		synctest.Test(t, func(t *testing.T) {
			cache, q := &fakeCache{answer: func(context.Context) error { return answer }}, newQueue()
			log, ended := startRemoving(t, q, nil)
			for _, key := range []string{"a/1", "a/2"} {
				q.add(cache, 0, []string{key})
				synctest.Wait()
			}
			cache.checkCalls(t, "a/1", "a/2")
			if len(ended) > 0 {
				t.Errorf("the connection has ended: %v", <-ended)
			}
			if strings.Count(log.String(), "no key has that text") != 1 || strings.Count(log.String(), "some peers have not") != partials {
				t.Errorf("the log has not the key's error once, and %d lines about a peer:\n%s", partials, log)
			}
		})
	}
}
