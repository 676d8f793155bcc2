package main

import (
	"os"
	"runtime"
	"strconv"
	"strings"
	"testing"
)

func TestTableOfMemoryHasEachProcessAndKillsOnlyTheCallerOfTheWholeExport(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("it needs Linux's /proc")
	}
	t.Parallel() // it mostly waits
	out := output(t, "-short", "-only", "deploy-replica,export-pages,export-whole,loads-100k-24")
	for title, processes := range map[string]int{
		"rolling deploy, `Replicas: 1`": 6,
		"export in pages of 50":         3,
		"export in one `GetMany`":       3,
		"24 running loads of 100 KiB":   3,
	} {
		all := rows(out, title)
		if len(all) != 1 || len(all[0]) != 4 {
			t.Fatalf("want one row %q, with 4 cells:\n%s", title, out)
		}
		peaks := strings.Split(all[0][1], ", ")
		if len(peaks) != processes {
			t.Errorf("%s: peaks %q, want %d", title, peaks, processes)
		}
		for i, peak := range peaks {
			number, killed := strings.CutSuffix(peak, " (killed)")
			if n, err := strconv.Atoi(number); err != nil || n < 1 {
				t.Errorf("%s: process %d has the peak %q, want at least 1 MiB", title, i+1, peak)
			}
			if want := i == 0 && strings.Contains(title, "GetMany"); killed != want {
				t.Errorf("%s: process %d was killed: %v, want %v", title, i+1, killed, want)
			}
		}
	}
}

func TestSizesOfMemoryAreThoseOfTheManifest(t *testing.T) {
	manifest, err := os.ReadFile("../../examples/service/deploy/kubernetes.yaml")
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"replicas: " + strconv.Itoa(containers),
		"limits: {memory: " + mebibytes(containerBytes) + "Mi}",
		`CACHE_MIB, value: "` + mebibytes(nodeBytes) + `"`,
		"GOMEMLIMIT, value: " + mebibytes(softLimit) + "MiB",
	} {
		if !strings.Contains(string(manifest), want) {
			t.Errorf("the manifest does not have %q", want)
		}
	}
}
