package daemon

import (
	"context"
	"strings"
	"testing"
)

func TestFailedProgramReturnsItsOutput(t *testing.T) {
	_, err := Start(t.Context(), "sh", func(string) []string { return []string{"-c", "echo no room; exit 1"} })
	if err == nil || !strings.Contains(err.Error(), "no room") {
		t.Errorf("Start = %v, want the output of the program", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := Start(ctx, "sh", func(string) []string { return nil }); err == nil {
		t.Error("Start = nil after its context has ended, want an error")
	}
}
