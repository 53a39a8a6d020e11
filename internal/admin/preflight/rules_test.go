package preflight

import (
	"errors"
	"slices"
	"testing"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

type nodes = []wire.NodeID

// member returns the answer of a node of the cluster "ours", which has the nodes 1 to 5 and keeps
// group 7 on 1, 2 and 3. The node reaches those in side, and has a leader if they are a quorum.
func member(id wire.NodeID, side ...wire.NodeID) Answer {
	report := &protocol.Status{Groups: []protocol.GroupStatus{
		{ID: wire.MetadataGroup, Term: 1, Voters: nodes{1, 2, 3, 4, 5}},
		{ID: 7, Voters: nodes{1, 2, 3}},
	}}
	if len(side) >= 3 {
		report.Groups[0].Leader = side[0]
	}
	for n := wire.NodeID(1); n <= 5; n++ {
		report.Nodes = append(report.Nodes, protocol.NodeStatus{ID: n, Reached: slices.Contains(side, n)})
	}
	return Answer{Node: id, Address: "host:7400", ClusterID: "ours", Report: report}
}

func (a Answer) wiped() Answer {
	a.Report.Groups[0].Term = 0
	return a
}

func (a Answer) havingData() Answer {
	a.Report.Groups[1].Term = 1
	return a
}

func (a Answer) havingRemoved(id wire.NodeID) Answer {
	a.Report.Nodes[id-1].State = "removed"
	return a
}

func TestRules(t *testing.T) {
	lone := Recovery{Gone: nodes{1, 2}, Survivors: nodes{3}}
	resumed := Recovery{Gone: nodes{1, 2}, Survivors: nodes{3}, ShutOut: nodes{1, 2}}
	for name, tc := range map[string]struct {
		rule    Rule
		answers Answers
		want    nodes
	}{
		"a gone node without a report":  {lone.Check, Answers{{Node: 1}, member(3)}, nodes{1}},
		"a gone node that is wiped":     {lone.Check, Answers{member(1).wiped(), member(3)}, nil},
		"a gone node without group 0":   {lone.Check, Answers{member(1).wiped().havingData(), member(3)}, nodes{1}},
		"a gone node that was told":     {lone.Check, Answers{member(1).havingRemoved(1), member(3)}, nil},
		"a gone node that is shut out":  {resumed.Check, Answers{member(1), member(3)}, nil},
		"a node that no survivor knows": {lone.Check, Answers{member(3), member(5)}, nodes{5}},

		"removing a dead node beside a partition": {Removal(1), Answers{member(2), member(3, 3, 4, 5)}, nil},
		"removing a node again":                   {Removal(1), Answers{member(1), member(3).havingRemoved(1)}, nil},

		"deleting with one voter cut off": {GroupDeletion(7), Answers{member(1), member(3, 3, 4, 5)}, nodes{1}},
		"deleting with a removed voter": {
			GroupDeletion(7), Answers{member(1), member(3, 3, 4, 5).havingRemoved(1)}, nodes{1},
		},
		"deleting with a voter that is shut out": {
			GroupDeletion(7), Answers{member(1, 1, 2, 6), member(3, 3, 4, 5).havingRemoved(1)}, nil,
		},
		"deleting what is lost, while another node is cut off": {
			GroupDeletion(7), Answers{member(3, 3, 4, 6), member(5)}, nil,
		},

		"purging what the cluster has": {Purge("ours", []wire.GroupID{6, 7}), Answers{member(1)}, nodes{1}},
		"purging what it has deleted":  {Purge("ours", []wire.GroupID{6}), Answers{member(1)}, nil},
		"purging another's backup":     {Purge("theirs", []wire.GroupID{7}), Answers{member(1)}, nil},
		"purging beside a silent node": {Purge("ours", []wire.GroupID{7}), Answers{{Node: 2}}, nodes{2}},
		"purging what a quorum lacks":  {Purge("ours", []wire.GroupID{6}), Answers{member(1, 1, 3, 4), {Node: 2}}, nil},
		"succeeding another cluster":   {Succession("theirs"), Answers{member(1)}, nil},
	} {
		err := tc.rule(tc.answers)
		var got nodes
		if refusal, refused := errors.AsType[*Refusal](err); refused {
			got = refusal.Answered.Nodes()
		}
		if !slices.Equal(got, tc.want) || (err != nil && wire.CodeOf(err) != wire.CodeUnsafe) {
			t.Errorf("%s: got %v, want a refusal for the nodes %v", name, err, tc.want)
		}
	}
}
