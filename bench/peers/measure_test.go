package main

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestCallersRequestTheirOwnKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := job{Size: 3, Callers: 2}
		var stray atomic.Int64
		c := &client{get: func(_ context.Context, key string) (int, error) {
			time.Sleep(2 * time.Millisecond)
			switch key {
			case "a", "c": // of the first caller
				return 3, nil
			case "b":
				return 2, nil // cut short
			}
			stray.Add(1)
			return 0, errors.New("unexpected key")
		}}
		s := burst{Time: 5 * time.Millisecond}.run(t.Context(), j, c, []string{"a", "b", "c"})
		if s.Gets != 3 || s.Failed != 3 || stray.Load() > 0 {
			t.Errorf("%d Gets, %d failed, %d for other keys, want 3, 3 and 0", s.Gets, s.Failed, stray.Load())
		}
		if want := "value has 2 bytes, want 3"; s.Error != want {
			t.Errorf("Error = %q, want %q", s.Error, want)
		}
		if s.Seconds != 0.006 || s.Latency.Quantile(1) == 0 {
			t.Errorf("the burst took %v s and the longest Get %v, want 0.006 s and more than 0", s.Seconds, s.Latency.Quantile(1))
		}
	})
}

func TestGetManyCountsEachKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := job{Size: 3, Callers: 2, Batch: 2}
		c := &client{getMany: func(_ context.Context, keys []string) (int, error) {
			time.Sleep(2 * time.Millisecond)
			switch strings.Join(keys, "") {
			case "ab": // of the first caller
				return 6, nil
			case "cd":
				return 3, nil // a value is missing
			}
			t.Errorf("GetMany(%q), want ab or cd", keys)
			return 0, nil
		}}
		s := burst{Time: 5 * time.Millisecond}.run(t.Context(), j, c, []string{"a", "b", "c", "d", "e"})
		if want := "values have 3 bytes, want 6"; s.Gets != 6 || s.Failed != 6 || s.Error != want {
			t.Errorf("%d Gets, %d failed with %q, want 6, and 6 with %q", s.Gets, s.Failed, s.Error, want)
		}
	})
}

func TestEachMissHasNewKeyOfServer(t *testing.T) {
	var asked []string
	c := &client{
		get: func(_ context.Context, key string) (int, error) {
			asked = append(asked, key)
			return 3, nil
		},
		owns: func(key string) bool { return strings.HasSuffix(key, "1") },
	}
	j := job{Task: miss, Size: 3, Keys: 1}
	keys, err := j.fill(t.Context(), c)
	if err := errors.Join(err, j.request(t.Context(), c, keys), j.request(t.Context(), c, keys)); err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff([]string{newKey(1), newKey(11), newKey(21)}, asked); d != "" {
		t.Errorf("keys (-want +got):\n%s", d)
	}
}

func TestFillReturnsKeysOfServer(t *testing.T) {
	j := job{Size: 3, Callers: 1, Keys: 2}
	held := make(map[string]string)
	c := &client{
		get: func(_ context.Context, key string) (int, error) { return len(held[key]), nil },
		put: func(_ context.Context, key, value string) error {
			held[key] = value
			return nil
		},
		owns: func(key string) bool { return strings.HasSuffix(key, "1") },
	}
	got, err := j.fill(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff([]string{newKey(1), newKey(11)}, got); d != "" {
		t.Errorf("keys (-want +got):\n%s", d)
	}
	if d := cmp.Diff(map[string]string{newKey(1): "vvv", newKey(11): "vvv"}, held); d != "" {
		t.Errorf("values (-want +got):\n%s", d)
	}
	if len(got[0]) != keySize {
		t.Errorf("a key has %d bytes, want %d", len(got[0]), keySize)
	}
	c.owns = func(string) bool { return false }
	if _, err := j.fill(t.Context(), c); err == nil {
		t.Error("fill = nil with a server that owns nothing, want an error")
	}
}
