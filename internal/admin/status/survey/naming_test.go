package survey

import (
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

func TestKeyspacesAreNamedInTexts(t *testing.T) {
	name := func(id wire.GroupID) string { return map[wire.GroupID]string{7: "a", 8: "b"}[id] }
	long := strings.Repeat(" ", protocol.MaxTextBytes-len("groups 7, 8 (a)"))
	for text, want := range map[string]string{
		"node 7 is stuck in group 7: group 8: no leader": "node 7 is stuck in group 7 (a): group 8 (b): no leader",
		"no leader in groups 0, 7, 8 and 7 more":         "no leader in groups 0, 7 (a), 8 (b) and 7 more",
		"group 7 (a), group 77, 8 groups":                "group 7 (a), group 77, 8 groups",
		"in groups 3, 4, 7":                              "in groups 3, 4 and group 7 (a)",
		"groups 3, 7":                                    "group 3 and group 7 (a)",
		long + "groups 7, 8":                             long + "groups 7 (a), 8",
	} {
		if got := NameGroups(text, name); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestFindingsAndGroupsOfASurveyNameKeyspaces(t *testing.T) {
	view := Merge(new(catalog.View), &protocol.Status{
		Node: 1, Verdict: protocol.Healthy, Groups: []protocol.GroupStatus{{ID: 7, Voters: []wire.NodeID{2}}},
		Keyspaces: []protocol.KeyspaceStatus{{Name: "a", Group: 7}},
	}, nil, nil)
	if len(view.Findings) == 0 ||
		view.Findings[0].Text != "no leader in group 7 (a)" ||
		view.Groups[0].Keyspace != "a" {
		t.Errorf("findings %v, groups %+v", view.Findings, view.Groups)
	}
}
