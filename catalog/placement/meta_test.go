package placement_test

import (
	"slices"
	"testing"

	"flotilla/catalog/placement"
)

func TestGroupZeroIsSizedByLiveNodes(t *testing.T) {
	for _, c := range []struct {
		why, zones                string
		absent, maintenance, want ids
	}{
		{"one of four", "----", ids{4}, nil, ids{1, 2, 3}},
		{"two of five, which are held", "-----", ids{1, 2}, nil, ids{3, 4, 5}},
		{"learners take over", "-------", ids{1, 2}, nil, ids{3, 4, 5, 6, 7}},
		{"a whole zone", "aabbcc", ids{1, 2}, nil, ids{3, 4, 5, 6}},
		{"four would not survive a zone", "aabbc", ids{4}, nil, ids{1, 3, 5}},
		{"never fewer than three", "---", ids{3}, nil, ids{1, 2, 3}},
		{"maintenance", "----", ids{4}, ids{4}, ids{1, 2, 3, 4}},
	} {
		v := zonedCluster(3, c.zones, 12)
		meta := &v.Groups[0]
		meta.Settings.Maintenance = c.maintenance
		converge(t, v, placement.Conditions{})
		before := meta.Voters
		converge(t, v, placement.Conditions{Down: c.absent})
		if !slices.Equal(meta.Voters, before) {
			t.Errorf("%s: a restart changes the voters to %v", c.why, meta.Voters)
		}

		copies := converge(t, v, placement.Conditions{Down: c.absent, Absent: c.absent})
		if !slices.Equal(meta.Voters, c.want) || copies > 0 {
			t.Errorf("%s: the voters are %v after %d copies, want %v", c.why, meta.Voters, copies, c.want)
		}

		converge(t, v, placement.Conditions{Down: c.absent})
		if !slices.Equal(meta.Voters, c.want) {
			t.Errorf("%s: a leader that has just started changes the voters to %v", c.why, meta.Voters)
		}

		converge(t, v, placement.Conditions{})
		if len(meta.Voters) != len(before) {
			t.Errorf("%s: all nodes are back, and the voters are %v", c.why, meta.Voters)
		}
	}
}

// Node 2 is dead. Node 1 is down only for the planning node, and so still makes majorities.
func TestDeadNodeIsReplacedBesideOneThatOthersReach(t *testing.T) {
	v := zonedCluster(3, "-----", 60)
	before := votesOn(v, 1)
	converge(t, v, placement.Conditions{Down: ids{1, 2}, ReachedByOthers: ids{1}, Overdue: ids{2}})
	if votesOn(v, 2) > 0 || votesOn(v, 1) != before {
		t.Errorf("the dead node has %d votes, and the other %d of %d", votesOn(v, 2), votesOn(v, 1), before)
	}
}

func TestNodesThatWaitGetOnlyTheReplicasOfTheDead(t *testing.T) {
	for _, c := range []placement.Conditions{{Unsteady: ids{1}}, {Early: ids{1}}} {
		v := zonedCluster(3, "abbc", 12)
		converge(t, v, placement.Conditions{Down: ids{1}, Overdue: ids{1}})
		if copies := converge(t, v, c); copies > 0 {
			t.Errorf("%+v: %d copies", c, copies)
		}
		c.Down, c.Overdue = ids{2}, ids{2}
		converge(t, v, c)
		if votesOn(v, 2) > 0 {
			t.Errorf("%+v: the dead node still votes in %d groups", c, votesOn(v, 2))
		}
	}
}

func TestVotersPlacedByHandOutlastAReboot(t *testing.T) {
	v := zonedCluster(3, "-------", 0)
	v.Groups[0] = group(0, 0, eligible(v))
	converge(t, v, placement.Conditions{Down: ids{7}, Absent: ids{7}})
	if len(v.Groups[0].Voters) != 7 {
		t.Errorf("during a reboot, the voters are %v", v.Groups[0].Voters)
	}
	converge(t, v, placement.Conditions{Down: ids{7}, Overdue: ids{7}})
	if votesOn(v, 7) > 0 {
		t.Error("the dead node keeps its vote")
	}
}
