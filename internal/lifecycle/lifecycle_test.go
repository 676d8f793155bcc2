package lifecycle

import (
	"slices"
	"testing"
)

var allStages = []Stage{Active, Joining, Leaving, Draining, Stopping, Left, LeftLast, Standalone}

func TestEventsLeadToTheseStages(t *testing.T) {
	events := [...]Event{Excluded, Included, LeaveCalled, StoppedAnswering, Finished}
	table := map[Stage][len(events)]Stage{
		Active:     {Joining, Active, Leaving, Active, Active},
		Joining:    {Joining, Active, Draining, Joining, Joining},
		Leaving:    {Draining, Leaving, Leaving, Stopping, Leaving},
		Draining:   {Draining, Draining, Draining, Left, Draining},
		Stopping:   {Left, Stopping, Stopping, Stopping, LeftLast},
		Left:       {Left, Left, Left, Left, Left},
		LeftLast:   {LeftLast, LeftLast, LeftLast, LeftLast, LeftLast},
		Standalone: {Standalone, Standalone, Standalone, Standalone, Standalone},
	}
	for _, from := range allStages {
		for i, event := range events {
			if got, want := from.After(event), table[from][i]; got != want {
				t.Errorf("%v after event %d is %v, want %v", from, event, got, want)
			}
		}
	}
}

func TestNoEventUndoesLeave(t *testing.T) {
	for from, byEvent := range transitions {
		for _, to := range byEvent {
			if from.HasBegunToLeave() && !to.HasBegunToLeave() || from.HasGivenUpKeys() && !to.HasGivenUpKeys() || from.HasStoppedAnswering() && !to.HasStoppedAnswering() {
				t.Errorf("%v leads back to %v", from, to)
			}
		}
	}
}

func TestPropertiesHoldInTheseStages(t *testing.T) {
	for name, test := range map[string]struct {
		holds func(Stage) bool
		want  []Stage
	}{
		"ServesMemory":        {Stage.ServesMemory, []Stage{Active, Leaving, Stopping, LeftLast, Standalone}},
		"IsMember":            {Stage.IsMember, []Stage{Active, Leaving, Stopping}},
		"SharesCaches":        {Stage.SharesCaches, []Stage{Active, Joining, Leaving, Draining, Stopping, Left}},
		"KeepsFullTTL":        {Stage.KeepsFullTTL, []Stage{Active, Joining, Leaving, Draining, Stopping, Left, Standalone}},
		"HasBegunToLeave":     {Stage.HasBegunToLeave, []Stage{Leaving, Draining, Stopping, Left, LeftLast}},
		"HasGivenUpKeys":      {Stage.HasGivenUpKeys, []Stage{Draining, Left}},
		"HasStoppedAnswering": {Stage.HasStoppedAnswering, []Stage{Stopping, Left, LeftLast}},
	} {
		got := slices.DeleteFunc(slices.Clone(allStages), func(s Stage) bool { return !test.holds(s) })
		if !slices.Equal(got, test.want) {
			t.Errorf("%s holds in %v, want %v", name, got, test.want)
		}
	}
}
