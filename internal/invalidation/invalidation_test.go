package invalidation

import (
	"slices"
	"testing"

	"github.com/peercache/peercache/internal/wire"
)

// An acknowledgement says that the keys are dropped.
func TestInvalidationThatCannotBeAppliedIsNotAcknowledged(t *testing.T) {
	keys := [][]byte{[]byte("k")}
	for name, w := range map[string]*wire.Invalidation{
		"":                      {Boot: other, Seq: 1, Cache: "c", Keys: keys},
		"no number":             {Boot: other, Cache: "c", Keys: keys},
		"no cache":              {Boot: other, Seq: 1, Keys: keys},
		"no keys":               {Boot: other, Seq: 1, Cache: "c"},
		"keys and a prefix":     {Boot: other, Seq: 1, Cache: "c", Keys: keys, Prefix: keys[0]},
		"an empty key":          {Boot: other, Seq: 1, Cache: "c", Keys: [][]byte{nil}},
		"too many keys":         {Boot: other, Seq: 1, Cache: "c", Keys: slices.Repeat(keys, maxSyncKeys+1)},
		"too long a prefix":     {Boot: other, Seq: 1, Cache: "c", Prefix: make([]byte, wire.MaxKey+1)},
		"an ID of the receiver": {Boot: mine, Seq: 1, Cache: "c", Keys: keys},
		"a number far ahead":    {Boot: other, Seq: 2 * maxJump, Cache: "c", Keys: keys},
	} {
		req := &wire.Request{Op: &wire.Request_Invalidate{Invalidate: &wire.Invalidate{Invalidations: []*wire.Invalidation{w}}}}
		if got := (&cluster{t: t}).start().Serve(req, "http://2").GetStatus(); (got == wire.Status_OK) != (name == "") {
			t.Errorf("an invalidation with the fault %q gets the status %v", name, got)
		}
	}
}
