package peercache

import (
	"encoding/json"
	"reflect"
	"testing"
)

func TestDeprecatedStatsEqualCurrentOnes(t *testing.T) {
	checkDeprecated(t, Stats.withDeprecated, map[string]string{
		"HotHits":   "CopyHits",
		"LoadNanos": "LoadTime",
		"Orphans":   "FallbackLoads",
		"Peeked":    "HandoffHits",
		"Hedged":    "HedgeWins",
		"Handed":    "HandedOff",
		"Refused":   "StaleRejected",
		"Detached":  "Superseded",
		"Needed":    "LateInvalidations",
	})
	checkDeprecated(t, NodeStats.withDeprecated, map[string]string{
		"Tripped":     "BreakerTrips",
		"Silences":    "Timeouts",
		"Streams":     "Connections",
		"Rubbish":     "ProtocolErrors",
		"Twins":       "URLConflicts",
		"Partials":    "PartialErrors",
		"Pulled":      "Recovered",
		"Passed":      "Skipped",
		"Fences":      "Pauses",
		"Records":     "LogEntries",
		"RecordBytes": "LogBytes",
		"Remembered":  "Tombstones",
		"Lost":        "FailedPeers",
	})
}

// checkDeprecated gives each current field a value of its own. It checks that fill copies these to
// the deprecated fields, changes no other, and adds nothing to the JSON. current has the current
// name for each deprecated one.
func checkDeprecated[S comparable](t *testing.T, fill func(S) S, current map[string]string) {
	t.Helper()
	var before S
	for field, value := range reflect.ValueOf(&before).Elem().Fields() {
		if value.CanInt() && current[field.Name] == "" {
			value.SetInt(int64(1 + field.Index[0]))
		}
	}
	want := before
	fields := reflect.ValueOf(&want).Elem()
	for deprecated, name := range current {
		fields.FieldByName(deprecated).SetInt(fields.FieldByName(name).Int())
	}
	got := fill(before)
	if got != want {
		t.Errorf("got %+v\nwant %+v", got, want)
	}

	text, err := json.Marshal(got)
	if err != nil {
		t.Fatal(err)
	}
	var members map[string]json.RawMessage
	if err := json.Unmarshal(text, &members); err != nil {
		t.Fatal(err)
	}
	for deprecated, name := range current {
		if members[deprecated] != nil || members[name] == nil {
			t.Errorf("JSON of %T = %s, want %s and not %s", got, text, name, deprecated)
		}
	}
}
