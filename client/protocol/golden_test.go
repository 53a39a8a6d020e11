package protocol

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"flotilla/internal/admin/status/findings"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

// statusOfLength returns a status that is encoded as an array of so many elements. Each field that
// they hold is set to another value.
func statusOfLength(elements int) *Status {
	s := &Status{
		Cluster: "alpha", ClusterID: strings.Repeat("a", 32), Epoch: math.MaxUint64, Node: 200,
		Nodes: []NodeStatus{
			{ID: wire.MaxNodeID, Address: strings.Repeat("h", 300), State: "up", Version: "v", Replicas: 40_000, Leads: 2},
			{},
		},
		Groups: []GroupStatus{{
			ID:             70_000,
			Leader:         1,
			Term:           2,
			Commit:         1 << 40,
			Applied:        3,
			Voters:         []wire.NodeID{5, 4},
			Learners:       []wire.NodeID{6},
			Kind:           "queue",
			WantedVoters:   []wire.NodeID{7},
			WantedLearners: []wire.NodeID{8},
			Preferred:      9,
			Moving:         true,
		}, {Voters: []wire.NodeID{}}},
	}
	if elements >= statusWithTransfers {
		s.Transfers = []TransferStatus{{1, 2, "out", 1 << 40, 7, 5, 9, 1500}, {}}
	}

	if elements >= statusWithSurvey {
		s.Verdict = Degraded
		s.Summary = Summary{5, 4, 20_000, 2, 1}
		s.Findings = []Finding{{LevelFault, "disk", "full", "make room", 2, 0, 0, findings.Facts{}}}
		s.Traffic = []Second{{1, 300, 70_000}, {}}
		s.AllTransfers = []NodeTransfer{{7, s.Transfers[0]}}
		n, g := &s.Nodes[0], &s.Groups[0]
		n.HTTP, n.Reached, n.Report = "a:1", true, &NodeReport{time.Unix(1<<32, 0), 9, -1}
		g.State = GroupShort
		g.VotersDue = 3
		g.Short = 1
		g.Replicas = []ReplicaStatus{{2, ReplicaStuck, 8, 4, "why"}}
	}
	if elements >= statusWithKeyspaces {
		s.KeyspaceTotals = KeyspaceTotals{1, 2, 0.3, 4, 5}
		s.Keyspaces = []KeyspaceStatus{{
			Name:            "a",
			Group:           1,
			State:           GroupOK,
			Watches:         2,
			Measured:        true,
			Keys:            3,
			WritesPerSecond: 0.7,
		}}
	}
	return s
}

func TestGoldenStatus(t *testing.T) {
	for name, s := range map[string]*Status{
		"status-1":            statusOfLength(statusPlain),
		"status-2":            statusOfLength(statusWithTransfers),
		"status-3":            statusOfLength(statusWithSurvey),
		"status-4":            statusOfLength(statusWithKeyspaces),
		"status-empty":        {},
		"status-no-transfers": {Transfers: []TransferStatus{}},
		"survey-empty":        {Verdict: Healthy},
	} {
		b := AppendReply(nil, &Reply{Kind: ReplyStatus, ID: 1, Status: s})
		testenv.Golden(t, name, b)
		var got Reply
		err := DecodeReply(b, &got)
		s.Normalize()
		if diff := cmp.Diff(s, got.Status); err != nil || diff != "" {
			t.Errorf("%s: %v\n%s", name, err, diff)
		}
	}
}

// Texts and lists that a reader would refuse are cut short.
func TestGoldenOverlongStatus(t *testing.T) {
	long := strings.Repeat("x", MaxTextBytes+1)
	s := &Status{
		Cluster:  long,
		Verdict:  Healthy,
		Findings: make([]Finding, MaxFindings+1),
		Traffic:  make([]Second, maxSeconds+1),
		Nodes:    []NodeStatus{{Address: long}},
	}
	s.Findings[0].Text = long
	b := AppendReply(nil, &Reply{Kind: ReplyStatus, Status: s})
	testenv.Golden(t, "status-overlong", b)
	testenv.NoError(t, DecodeReply(b, new(Reply)))
}

func TestGoldenAdministration(t *testing.T) {
	for name, q := range map[string]Request{
		"admin":          {Kind: KindAdmin, ID: 1, Admin: Admin{200, wire.MaxNodeID, 70_000, "queue", []wire.NodeID{2, 1}}},
		"admin-empty":    {Kind: KindAdmin},
		"keyspace":       {Kind: KindKeyspace, ID: 1, Keyspace: Keyspace{KeyspaceQuota, "a", 1 << 40}},
		"keyspace-minus": {Kind: KindKeyspace, ID: 1, Keyspace: Keyspace{KeyspaceQuota, "a", -1}},
	} {
		b := AppendRequest(nil, &q)
		testenv.Golden(t, name, b)
		var got Request
		err := DecodeRequest(b, &got)
		if diff := cmp.Diff(q, got, cmpopts.IgnoreFields(Request{}, "Encoded")); err != nil || diff != "" {
			t.Errorf("%s: %v\n%s", name, err, diff)
		}
	}
}

// A client of version 9 refuses a welcome with a further field.
func TestAWelcomeOfVersion9HasNoRun(t *testing.T) {
	without := Welcome{Version: 9, Node: 300, Cluster: "alpha", ClusterID: "0a"}
	with := without
	with.Run = 7
	if got, want := AppendWelcome(nil, with), AppendWelcome(nil, without); string(got) != string(want) {
		t.Errorf("it is written as %x, want %x", got, want)
	}
}

func TestGoldenGreetings(t *testing.T) {
	testenv.Golden(t, "hello", AppendHello(nil, Hello{1, 900}))
	for name, w := range map[string]Welcome{
		"welcome-run":   {10, 300, "alpha", "0a", 7},
		"welcome-3":     {3, 300, "alpha", "0a", 0},
		"welcome-no-id": {3, 300, "alpha", "", 0},
		"welcome-none":  {},
	} {
		b := AppendWelcome(nil, w)
		testenv.Golden(t, name, b)
		if got, err := DecodeWelcome(b); err != nil || got != w {
			t.Errorf("%s is read as %+v, %v", name, got, err)
		}
	}
}

// BenchmarkLargeStatus is a survey of 10,000 keyspaces with three replicas each.
func BenchmarkLargeStatus(b *testing.B) {
	s, voters := statusOfLength(statusWithSurvey), []wire.NodeID{1, 2, 3}
	for id := range wire.GroupID(10_000) {
		s.Groups = append(s.Groups, GroupStatus{
			ID:           id,
			Leader:       1,
			Term:         3,
			Commit:       70_000,
			Applied:      70_000,
			Voters:       voters,
			Kind:         "keyspace",
			WantedVoters: voters,
			State:        GroupOK,
			Replicas: []ReplicaStatus{
				{1, ReplicaOK, 70_000, 0, ""}, {2, ReplicaOK, 70_000, 0, ""}, {3, ReplicaOK, 70_000, 0, ""},
			},
		})
	}

	reply := &Reply{Kind: ReplyStatus, Status: s}
	frame := AppendReply(nil, reply)
	b.Run("append", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			AppendReply(nil, reply)
		}
	})
	b.Run("decode", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			if err := DecodeReply(frame, new(Reply)); err != nil {
				b.Fatal(err)
			}
		}
	})
}
