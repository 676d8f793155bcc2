package main

import (
	"bytes"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/peercache/peercache/bench/internal/table"
)

// sampleOf returns the sample of a burst of one second, with this number of Gets and this latency.
func sampleOf(gets int64, latency time.Duration) sample {
	s := sample{Gets: gets, Seconds: 1, CPU: 2}
	s.Latency.Add(latency)
	return s
}

func TestRowShowsMediansAndRatio(t *testing.T) {
	mine := series{name: "mine", samples: []sample{
		sampleOf(100, 64*time.Microsecond), sampleOf(400, 64*time.Microsecond), sampleOf(300, 64*time.Microsecond),
	}}
	reference := []sample{sampleOf(100, 1), sampleOf(100, 1), sampleOf(200, 1)}
	want := []string{"mine", "300", "1.50", "64", "64", "7.5e+03"}
	if d := cmp.Diff(want, mine.cells(reference)); d != "" {
		t.Errorf("cells (-want +got):\n%s", d)
	}
	mine.samples[0].Failed = 8
	for i := range mine.samples {
		mine.samples[i].CPU = 0
	}
	want = []string{"mine (0.99 % failed)", "300", "", "64", "64", ""}
	if d := cmp.Diff(want, mine.cells(nil)); d != "" {
		t.Errorf("cells (-want +got):\n%s", d)
	}
}

func TestOtherBuildGetsRatioWithinRounds(t *testing.T) {
	var out bytes.Buffer
	(&plan{out: &out}).print(rows[0], []series{
		{name: ours, alternative: ours, samples: []sample{sampleOf(300, 1), sampleOf(100, 1), sampleOf(400, 1)}},
		{name: ours + "@old", alternative: ours, samples: []sample{sampleOf(100, 1), sampleOf(200, 1), sampleOf(200, 1)}},
	})
	_, got, _ := strings.Cut(out.String(), "|\n\n")
	if want := "peercache / peercache@old: Gets per second 2, CPU for each 0.62\n"; got != want {
		t.Errorf("below the table: %q, want %q", got, want)
	}
}

func TestMedian(t *testing.T) {
	for want, xs := range map[float64][]float64{2: {3, 1, 2}, 2.5: {4, 1, 3, 2}, 7: {7}} {
		if got := table.Median(xs, func(x float64) float64 { return x }); got != want {
			t.Errorf("table.Median(%v) = %v, want %v", xs, got, want)
		}
	}
}

func TestEachValueIsLoadedOnce(t *testing.T) {
	load := loadOnce(job{Size: 3})
	if got, err := load("k"); got != "vvv" || err != nil {
		t.Errorf("load = %q, %v, want vvv", got, err)
	}
	if got, err := load("k"); err == nil {
		t.Errorf("load = %q again, want an error", got)
	}
}

func TestProxyRejectsOnlyUpgrades(t *testing.T) {
	h := refuseUpgrades(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTeapot) }))
	for upgrade, want := range map[string]int{"": http.StatusTeapot, "peercache/1": http.StatusForbidden} {
		r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", nil)
		if upgrade != "" {
			r.Header.Set("Upgrade", upgrade)
		}
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		if w.Code != want {
			t.Errorf("Upgrade %q is answered with %d, want %d", upgrade, w.Code, want)
		}
	}
}
