package engine

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/wire"
)

func TestOwnerConfirmsOnlyValuesThatItHas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLoneProcess(t, func(cfg *Config) { cfg.StaleFor = time.Hour }).cache
		plant(c, "same", "v", time.Hour)
		plant(c, "changed", "w", time.Hour)
		plant(c, "stale", "v", -time.Second)
		plant(c, "empty", "", time.Hour)
		v := digestOf("v", false)
		resp := c.own.answerConfirmation(&wire.Peek{
			CopiedKeys: [][]byte{[]byte("same"), []byte("changed"), []byte("stale"), []byte("missing"), []byte("empty"), nil},
			Digests:    []uint64{v, v, v, v, digestOf("", true), v},
		})
		if want := []bool{true, false, false, false, false, false}; !slices.Equal(resp.GetConfirmed(), want) {
			t.Errorf("confirmed %v, want %v", resp.GetConfirmed(), want)
		}
		for name, peek := range map[string]*wire.Peek{
			"too few digests": {CopiedKeys: make([][]byte, 2), Digests: []uint64{v}},
			"too many keys":   {CopiedKeys: make([][]byte, wire.MaxKeys+1), Digests: make([]uint64, wire.MaxKeys+1)},
		} {
			if status := c.own.answerConfirmation(peek).GetStatus(); status != wire.Status_BAD_REQUEST {
				t.Errorf("%s: %v, want BAD_REQUEST", name, status)
			}
		}
	})
}
