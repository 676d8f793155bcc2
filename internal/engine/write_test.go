package engine

import (
	"errors"
	"testing"
	"time"

	"github.com/peercache/peercache/internal/store"
)

// Its protocol cannot draw or apply invalidations.
func TestCacheWithoutNodeInvalidatesLocallyUntilItIsClosed(t *testing.T) {
	for name, write := range map[string]func(*Cache) error{
		"Remove":       func(c *Cache) error { return c.Remove(t.Context(), []string{"k"}) },
		"RemovePrefix": func(c *Cache) error { return c.RemovePrefix(t.Context(), "k") },
		"Set":          func(c *Cache) error { return c.Set(t.Context(), "k", store.Value{Bytes: "new"}, 0) },
	} {
		c := New(testConfig())
		plant(c, "k", "old", time.Hour)
		err := write(c)
		if v, _ := c.Peek("k"); err != nil || v.Bytes == "old" {
			t.Errorf("%s = %v, and the value is %q; want nil, and the old value gone", name, err, v.Bytes)
		}
		c.Close()
		if err := write(c); !errors.Is(err, store.ErrClosed) {
			t.Errorf("%s = %v after Close, want %v", name, err, store.ErrClosed)
		}
	}
}
