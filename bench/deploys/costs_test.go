package main

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestCostOfWritesIsMeasured(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("needs /proc")
	}
	t.Parallel() // it mostly waits
	out := output(t, "-short", "-only", "cost-5")
	if all := rows(out, "3"); len(all) != 1 || len(all[0]) != 5 || all[0][2] == "0" || all[0][3] == "0" {
		t.Errorf("want one row of three nodes, with times of a Remove and of a Set:\n%s", out)
	}
}

func TestCostLeavesOutIdleTime(t *testing.T) {
	idle, removes, sets := usage{1, 2 * time.Second}, usage{4, 4 * time.Second}, usage{5, 2 * time.Second}
	if got, want := costOf(idle, removes, sets, 4, 8), (costResult{idle: 0.125, remove: 0.0625, set: 0.125}); got != want {
		t.Errorf("costOf = %+v, want %+v", got, want)
	}
}

func TestWritesOfOrderAreMadeWhenDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got []string
		var failure error
		begin, j := time.Now(), job{Size: 30}
		record := func(op, key string) error {
			got = append(got, fmt.Sprint(op, " ", key, " at ", time.Since(begin)))
			time.Sleep(time.Millisecond)
			return failure
		}
		m := &member{
			remove: func(_ context.Context, key string) error { return record("Remove", key) },
			set:    func(_ context.Context, key, _ string) error { return record("Set", key) },
		}
		if err := j.write(t.Context(), m, writeOrder{First: 7, Count: 2, Delay: time.Second, Every: 2 * time.Second}); err != nil {
			t.Errorf("write = %v", err)
		}
		failure = errors.New("partial")
		if err := j.write(t.Context(), m, writeOrder{Set: true, Count: 2}); !errors.Is(err, failure) {
			t.Errorf("write = %v, want %v", err, failure)
		}
		want := []string{"Remove " + newKey(7) + " at 1s", "Remove " + newKey(8) + " at 3s", "Set " + newKey(0) + " at 3.001s"}
		if d := cmp.Diff(want, got); d != "" {
			t.Errorf("writes (-want +got):\n%s", d)
		}
	})
}
