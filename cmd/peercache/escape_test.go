package main

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestCommandsPrintNoControlCharacters(t *testing.T) {
	const answer = `{"Verdict":TEXT, "Result":TEXT, "Summary":TEXT, "Error":TEXT, "Processes":[{"Error":TEXT}], "Unacknowledged":{"peer":TEXT}}`
	for _, code := range []int{http.StatusOK, http.StatusBadRequest} {
		page := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(code)
			_, _ = io.WriteString(w, strings.ReplaceAll(answer, "TEXT", "\"é\\u001b[2J\\r\u009b\u202e\""))
		}))
		t.Cleanup(page.Close)
		for _, args := range []string{"status URL", "status -json URL", "key URL c k", "verify URL c k", "clear URL c"} {
			var out strings.Builder
			run(t.Context(), strings.Fields(strings.ReplaceAll(args, "URL", page.URL)), &out, &out)
			if got := out.String(); strings.ContainsAny(got, "\x1b\r\u009b\u202e") || !strings.Contains(got, "é") {
				t.Errorf("with status %d, %s prints %q, want the text with escapes", code, args, got)
			}
		}
	}
}
