package main

import (
	"strconv"
	"testing"
)

func TestTableOfSizesCountsLoadsOfKillAndNoneOfDeploy(t *testing.T) {
	t.Parallel() // it mostly waits
	out := output(t, "-short", "-only", "size-16")
	all := rows(out, "3")
	if len(all) != 1 || len(all[0]) != 10 {
		t.Fatalf("want one row of three processes, with 10 cells:\n%s", out)
	}
	deploy, kill := all[0][8], all[0][9]
	if n, err := strconv.Atoi(kill); deploy != "0" || err != nil || n < 1 || n > 60 {
		t.Errorf("the deploy cost %s loads and the kill %s, want none and up to a third of the 100 keys or so", deploy, kill)
	}
}
