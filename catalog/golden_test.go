package catalog

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

func checkGoldenChanges(t *testing.T, file string, changes ...Change) {
	t.Helper()
	var all []byte
	for _, c := range changes {
		all = c.Append(all)
		got, err := ParseChange(c.Append(nil))
		if diff := cmp.Diff(c, got); err != nil || diff != "" {
			t.Errorf("%T: %v %s", c, err, diff)
		}
	}
	testenv.Golden(t, file, all)
}

func TestGoldenCommands(t *testing.T) {
	checkGoldenChanges(t, "commands", slices.Concat(someChanges(), []Change{
		CreateGroup{ID: wire.MaxNumber, Kind: "keyspace", Voters: nodes(1), Name: "a"},
		BeginImport{Kind: "keyspace", Node: 1, Token: 2, Name: "a"},
		ListNode{1, strings.Repeat("h", 600)},
		CreateGroup{},
		PlaceGroup{},
		ReportMembers{},
		AssignShards{},
		PutToken{},
		RegisterNode{},
	})...)
	testenv.Golden(t, "result", Result{RefusedName, math.MaxUint64}.Append(nil))
}

// goldenView has every field set that 0.2 knows, and elements with none set.
func goldenView() *View {
	joint := wire.Membership{
		Index:    300,
		Voters:   nodes(1, 2),
		Learners: nodes(5),
		Outgoing: nodes(1, 3),
		Demoted:  nodes(3),
	}
	return &View{
		Format: currentFormat, Born: true, Incarnation: 70_000,
		Identity: Identity{
			ClusterID:   wire.ClusterID{1, 2},
			ClusterName: "alpha",
			NodeID:      wire.MaxNodeID,
			Generation:  math.MaxUint64,
		},
		Settings: Settings{Groups: 300, Replication: 3},
		Topology: Topology{
			Version: 1 << 40,
			Nodes:   []Node{{ID: 2, Addr: "a", HTTP: "b", Generation: 3, State: 4, Version: "c"}, {}},
		},
		Groups: []Group{{
			ID:        1,
			Kind:      "a",
			Voters:    nodes(2),
			Learners:  nodes(3),
			Leader:    4,
			Origin:    wire.Membership{Voters: nodes(6)},
			Members:   joint,
			Since:     []Since{{7, 8}},
			Lost:      nodes(9),
			Left:      []Since{{10, 11}},
			Name:      "b",
			Spreading: true,
		}, {ID: 2, Name: "c"}, {ID: 4, Deleted: true}, {}},
		Routing: Routing{Version: 1, Shards: [wire.Shards]wire.GroupID{2, 300}},
		Tokens:  []Token{{[32]byte{1}, 1 << 40}, {}},
		Imports: []Import{{ID: 1, Kind: "a", Node: 2, Token: 3, Name: "b"}, {}},
		Epoch:   1, EpochTerm: 2, Applied: 3, UsesKeyspaces: true, Spent: 4,
	}
}

func checkGoldenState(t *testing.T, file string, s *View) {
	t.Helper()
	written, all := stateRecords(s), []byte(nil)
	for _, key := range s.allKeys() {
		all = append(fmt.Append(all, key), written[key]...)
	}
	testenv.Golden(t, file, all)
	s.Names = namesOf(s.Groups)
	got, err := decodeRecords(written)
	if diff := cmp.Diff(s, got); err != nil || diff != "" {
		t.Errorf("%s: %v %s", file, err, diff)
	}
}

func TestGoldenState(t *testing.T) {
	checkGoldenState(t, "state", goldenView())
	checkGoldenState(t, "state-empty", &View{Format: currentFormat, Born: true})
}
