package main

import "testing"

func TestTableOfJoinsHasRowOfItsCluster(t *testing.T) {
	t.Parallel() // it mostly waits
	out := output(t, "-short", "-only", "joins-16")
	if all := rows(out, "3"); len(all) != 1 || len(all[0]) != 5 {
		t.Fatalf("want one row of three processes, with 5 cells:\n%s", out)
	}
}
