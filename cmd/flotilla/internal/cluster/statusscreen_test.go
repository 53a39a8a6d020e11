package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/status/causes"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// reports has the report of each node that answers.
type reports map[wire.NodeID]*protocol.Status

// tenantsOn returns a healthy cluster with group 0 and a thousand keyspaces. Nodes 1 to 3 hold them
// all, and node 2 leads them.
func tenantsOn(nodes wire.NodeID) reports {
	all, voters := reports{}, []wire.NodeID{1, 2, 3}
	for self := wire.NodeID(1); self <= nodes; self++ {
		r := &protocol.Status{Cluster: "flotilla", Node: self, Verdict: protocol.Healthy}
		for id := wire.NodeID(1); id <= nodes; id++ {
			address := fmt.Sprintf("flotilla-%d.flotilla-peers.a-long-name-of-a-namespace.svc.cluster.local:7400", id)
			r.Nodes = append(r.Nodes, protocol.NodeStatus{
				ID:      id,
				Address: address,
				State:   "up",
				Reached: true,
				Version: "v1",
			})
		}

		all[self] = r
		for id := wire.GroupID(0); id <= 1000 && self <= 3; id++ {
			g := protocol.GroupStatus{
				ID:           id,
				Leader:       2,
				Term:         2,
				Commit:       9000,
				Applied:      9000,
				Voters:       voters,
				WantedVoters: voters,
				VotersDue:    3,
			}
			if id > 0 {
				g.Kind = catalog.KeyspaceKind
				r.Keyspaces = append(r.Keyspaces, protocol.KeyspaceStatus{
					Name:       fmt.Sprint("tenant-", id),
					Group:      id,
					Measured:   true,
					Revision:   1,
					QuotaBytes: 10,
				})
			}
			r.Groups = append(r.Groups, g)
		}
	}
	return all
}

func (all reports) stop(ids ...wire.NodeID) {
	for _, id := range ids {
		delete(all, id)
		for _, r := range all {
			r.Nodes[id-1].State, r.Nodes[id-1].Reached = "down", false
		}
	}
}

func (all reports) say(id wire.NodeID, kind *findings.Kind, format string, args ...any) {
	found := emit.OnNode(id, kind, phrase.Of(format, args...), phrase.Next("own", "its own step"))
	all[id].Findings = append(all[id].Findings, found)
}

func (all reports) damage(id wire.NodeID, g wire.GroupID) {
	reason := strings.Repeat("an outer layer ", 10) + ": checksum mismatch"
	all[id].Groups[g].Replicas = []protocol.ReplicaStatus{{
		Node:   id,
		State:  protocol.ReplicaOutOfService,
		Reason: reason,
	}}
}

func (all reports) eachGroup(change func(*protocol.GroupStatus)) {
	for _, r := range all {
		for i := range r.Groups {
			change(&r.Groups[i])
		}
	}
}

// survey returns the status that node 2 gives.
func (all reports) survey() *protocol.Status {
	var others []*protocol.Status
	silent := map[wire.NodeID]error{}
	for _, n := range all[2].Nodes {
		if all[n.ID] == nil {
			silent[n.ID] = survey.ErrNoAnswer
		} else if n.ID != 2 {
			others = append(others, all[n.ID])
		}
	}
	return survey.Merge(new(catalog.View), all[2], others, silent)
}

// situations has the beginning of each screen, and the number of its causes.
var situations = map[string]struct {
	nodes  wire.NodeID
	happen func(reports)
	want   string
	causes int
}{
	"all is well": {3, func(reports) {}, "healthy: 3 of 3 nodes up, 1,000 of 1,000 keyspaces available NODE", 0},
	"a restore has set a keyspace aside": {3, func(all reports) {
		for _, r := range all {
			r.Keyspaces[6].Name = "a-replaced-7"
			r.Keyspaces[6].State = protocol.GroupSuspended
		}
	}, "healthy: 3 of 3 nodes up, 999 of 999 keyspaces available NODE", 0},
	"the first start": {3, func(all reports) {
		all.stop(1, 3)
		for i := range all[2].Groups {
			all[2].Groups[i].Term = 0
		}
		all.say(2, findings.FoundersAwaited, "the first start waits for %s", phrase.Nodes([]wire.NodeID{1, 3}))
	}, "outage The first start waits for nodes 1 and 3. next: its own step", 1},
	"one node is down": {
		3,
		func(all reports) { all.stop(1) },
		"fault Node 1 is down, so 1,000 keyspaces are under-replicated. next: start node 1;",
		1,
	},
	"two are down": {
		3,
		func(all reports) {
			all.stop(1, 3)
			all.say(2, findings.ReplacementHeld, "not replaced")
		},
		"0 of 1,000 keyspaces available outage Nodes 1 and 3 are down, so 1,000 keyspaces take no writes. " +
			"node 2 reaches no majority, so it may be the one that is cut off next: start nodes 1 and 3;",
		1,
	},
	"a node without replicas is down": {4, func(all reports) { all.stop(4) }, "fault Node 4 is down. next: start node 4, or remove it", 1},
	"a node is paused": {3, func(all reports) {
		delete(all, 3)
		all[1].Nodes[2].State, all[1].Nodes[2].Reached = "down", false
	}, "fault Node 3 does not answer. next:", 1},
	"a node of another cluster": {3, func(all reports) {
		all.stop(3)
		all[1].Findings = []protocol.Finding{survey.Foreign(3)}
	}, "fault Node 3 belongs to another cluster, so 1,000 keyspaces are under-replicated.", 1},
	"a disk is full": {
		3,
		func(all reports) {
			all.say(3, findings.NodeFailed, "node 3 does not work: the log has stopped")
			all.say(3, findings.Disk, "node 3: %s", phrase.Detail("no space left on device"))
		},
		"fault Node 3 cannot write to its disk, so 1,000 keyspaces are under-replicated. no space left on device next:",
		1,
	},
	"a file is damaged": {
		3,
		func(all reports) { all.damage(3, 7) },
		"fault Node 3 has replicas out of service, so keyspace tenant-7 is under-replicated. checksum mismatch next:",
		1,
	},
	"damage and a stopped node": {
		3,
		func(all reports) {
			all.damage(3, 7)
			all.stop(1)
		},
		"999 of 1,000 keyspaces available outage Node 1 is down, so keyspace tenant-7 takes no writes. next: start node 1;",
		2,
	},
	"most replicas are damaged": {
		3,
		func(all reports) {
			all.damage(1, 7)
			all.damage(3, 7)
		},
		"outage Most replicas of keyspace tenant-7 are out of service, so no quorum is left. checksum mismatch next:",
		1,
	},
	"a data directory is lost": {3, func(all reports) {
		for i := range all[3].Groups {
			all[3].Groups[i].Term = 0
		}
		all.eachGroup(func(g *protocol.GroupStatus) {
			if g.ID > 500 {
				g.Voters, g.Learners = []wire.NodeID{1, 2}, []wire.NodeID{3}
			}
		})
		all.say(3, findings.Rebuilding, "node 3 does not vote yet in groups 0, 1 and 999 more")
	}, "fault Node 3 is rebuilding its replicas, so 1,000 keyspaces are under-replicated.", 1},
	"elections never end": {3, func(all reports) {
		all.eachGroup(func(g *protocol.GroupStatus) {
			if g.ID <= 300 {
				g.Leader, g.State = wire.NoNode, protocol.GroupLeaderless
			}
		})
	}, "outage 300 keyspaces and 1 other group have no leader, and take no writes. group 0 has no leader, so", 1},
	"more replicas are on their way": {4, func(all reports) {
		all.eachGroup(func(g *protocol.GroupStatus) { g.WantedVoters, g.Moving = []wire.NodeID{1, 2, 3, 4}, true })
	}, "fault 1,000 keyspaces are under-replicated. next: wait until", 1},
	"many tenants are full": {
		3,
		func(all reports) {
			all.say(1, findings.ChecksOff, "node 1 runs with --scrub-interval 0")
			for i := range 300 {
				all[2].Keyspaces[i].Alarm = protocol.AlarmNoSpace
			}
		},
		"700 of 1,000 keyspaces available; see the warnings warning The quota is used up, so puts are refused in 300 keyspaces (tenant-1,",
		2,
	},
	"the backup fails": {3, func(all reports) {
		for id := range all {
			all.say(id, findings.BackupBehind, "the backup is behind by %d", id)
			all.say(id, findings.BackupFailing, "node %d: %s", id, phrase.Detail("permission denied"))
		}
	}, "warning The backup fails on nodes 1, 2 and 3. permission denied next:", 1},
	"everything at once": {64, func(all reports) {
		all.stop(1, 3)
		for id := range wire.NodeID(20) {
			all.stop(40 + id)
		}
		for i, kind := range findings.Table {
			if kind.Level != protocol.LevelOutage {
				id := wire.NodeID(4 + i%30)
				all[id].Findings = append(all[id].Findings, emit.OnNode(
					id,
					kind,
					phrase.Words(kind.Code+strings.Repeat(" \x1b文", 100)),
					phrase.Next("long", strings.Repeat("x", protocol.MaxTextBytes)),
				))
			}
		}
	}, "outage 22 nodes (1, 3, 40, ...) are down, so 1,000 keyspaces take no writes.", -1},
}

func checkFits(t *testing.T, text string) {
	t.Helper()
	var lines []string
	for line := range strings.SplitSeq(text, "\n") {
		// The terminal breaks a long command, which begins at the margin.
		for isCommand := strings.HasPrefix(line, "`"); isCommand && len(line) > 80; line = line[80:] {
			lines = append(lines, line[:80])
		}
		lines = append(lines, line)
	}
	if len(lines) >= 24 ||
		slices.ContainsFunc(lines, func(line string) bool { return len(line) > 80 }) ||
		strings.Contains(text, "\x1b") {
		t.Errorf("%d lines do not fit a terminal of 80 by 24, with a prompt:\n%s", len(lines), text)
	}
}

func TestStatusFitsOneScreen(t *testing.T) {
	for name, c := range situations {
		t.Run(name, func(t *testing.T) {
			all := tenantsOn(c.nodes)
			c.happen(all)
			st := all.survey()
			text, found := screen(&shell.Shell{}, st), causes.Of(st).Causes
			t.Log("\n" + text)
			checkFits(t, text)
			flat := strings.Join(strings.Fields(text), " ")
			at := strings.Index(flat, c.want)
			if at < 0 || at > strings.Index(text, "\n")+1 || c.causes >= 0 && len(found) != c.causes {
				t.Errorf("%d causes; want %d, and the beginning %q", len(found), c.causes, c.want)
			}
			if !strings.HasSuffix(flat, "flotilla status --full") {
				t.Error("the screen does not name the full listing")
			}
			before, _, namesRecovery := strings.Cut(flat, "cluster recover")
			isCautious := strings.Contains(before, "`flotilla status --endpoints ")
			if namesRecovery && (st.Verdict != protocol.Unavailable || !isCautious) {
				t.Error("the screen advises a recovery without an outage, or before the nodes are asked")
			}

			var folded []protocol.Finding
			for _, cause := range found {
				folded = append(folded, cause.Findings...)
			}
			if len(folded) != len(st.Findings) ||
				slices.ContainsFunc(st.Findings, func(f protocol.Finding) bool { return !slices.Contains(folded, f) }) {
				t.Errorf("the causes have %d of %d findings", len(folded), len(st.Findings))
			}
		})
	}
}

func TestLongestTextsFitOneScreen(t *testing.T) {
	long := strings.Repeat("a-word-that-wastes-the-rest-of-its-line ", 13)[:protocol.MaxTextBytes]
	st := tenantsOn(3).survey()
	st.Cluster, st.Node, st.Groups[1].Moving = long, wire.MaxNodeID, true
	for _, kind := range []*findings.Kind{findings.Disk, findings.LimitNear, findings.ChecksOff} {
		text := phrase.Of("%s: %s", long[:100], phrase.Detail(long[102:]))
		st.Findings = append(st.Findings, emit.OnNode(1, kind, text, phrase.Next("long", long)))
		checkFits(t, screen(&shell.Shell{}, st))
	}
}

// Commands and names are not broken, so a step may need more lines than its length suggests.
func TestALongStepKeepsItsLastCommand(t *testing.T) {
	const last = "`flotilla aside discard aside/1 --node 12`"
	next := strings.Repeat("a-name-that-takes-a-line-of-its-own, ", 10) + last
	lines := fullCause(causes.Cause{Level: protocol.LevelWarning, Text: "Node 12 keeps a folder", Next: next})
	if text := strings.Join(lines, "\n"); !strings.Contains(text, last) {
		t.Error(text)
	}
}

// With many thousand groups, the native protocol leaves the replicas out.
func TestCauseIsFoundWithoutReplicas(t *testing.T) {
	all := tenantsOn(3)
	all.stop(1, 3)
	st := all.survey()
	for i := range st.Groups {
		st.Groups[i].Replicas = nil
	}
	got := causes.Of(st).Causes
	if len(got) != 1 || got[0].Text != "Nodes 1 and 3 are down, so 1,000 keyspaces take no writes" {
		t.Errorf("%d causes, first %q", len(got), got[0].Text)
	}
}

func TestOutageNamesTheWayOnAfterTheCaution(t *testing.T) {
	all := tenantsOn(3)
	all.stop(1, 3)
	st := all.survey()
	text := screen(&shell.Shell{}, st)
	for _, command := range []string{
		"`flotilla status --endpoints " + st.Nodes[0].Address + "`",
		"`flotilla cluster recover --gone 1,3`",
	} {
		if !strings.Contains(text, command) {
			t.Errorf("%s is not in one piece in:\n%s", command, text)
		}
	}
}

func TestNoFindingAdvisesARecoveryWithoutTheCaution(t *testing.T) {
	all := tenantsOn(64)
	for id := range wire.NodeID(62) {
		all.stop(3 + id)
	}
	all.stop(1)
	st := all.survey()

	recoveries := 0
	for _, f := range st.Findings {
		if before, _, found := strings.Cut(f.Next, "cluster recover --gone 1,3,4,"); found {
			recoveries++
			if !strings.Contains(before, "the one that is cut off") || len(f.Next) > protocol.MaxTextBytes {
				t.Errorf("%s advises, in %d bytes: %s", f.Code, len(f.Next), f.Next)
			}
		}
	}
	if recoveries == 0 {
		t.Errorf("no advice to recover: %+v", st.Findings)
	}
}

func TestRiskOfLossComesFirstAndKeepsItsNames(t *testing.T) {
	all := tenantsOn(3)
	for _, kind := range []*findings.Kind{findings.NodeListed, findings.LowRedundancy, findings.ProtectionMissing} {
		text := phrase.Words(strings.Repeat("word ", 16) + "of-" + kind.Code)
		next := phrase.Next("long", strings.Repeat("step ", 50))
		all[2].Findings = append(all[2].Findings, emit.Finding(kind, text, next))
	}
	text := screen(&shell.Shell{}, all.survey())
	risk, listed := strings.Index(text, "of-low_redundancy"), strings.Index(text, "of-node_listed")
	if risk < 0 || listed < risk {
		t.Errorf("got:\n%s", text)
	}
}

// A node without an etcd port may not reach the peer that has one.
func TestEtcdPortIsMissedOnlyIfAllNodesMissIt(t *testing.T) {
	all := tenantsOn(3)
	noPort := emit.Finding(findings.NoEtcdPort, phrase.Words("no port"), phrase.Next("listen", "listen"))
	for _, available := range []struct {
		reporter wire.NodeID
		want     int64
	}{{1, 1000}, {2, 1000}, {3, 0}} {
		all[available.reporter].Findings = []protocol.Finding{noPort}
		if got := causes.Of(all.survey()).KeyspacesAvailable; got != available.want {
			t.Errorf("up to node %d: %d keyspaces are available", available.reporter, got)
		}
	}
}

func TestATerminalGetsWholeAddressesOrNone(t *testing.T) {
	st := tenantsOn(3).survey()
	onTerminal := func(width int) string {
		return screen(&shell.Shell{Terminal: true, Width: func() int { return width }}, st)
	}

	narrow := onTerminal(80)
	checkFits(t, narrow)
	if strings.Contains(narrow, "flotilla-peers") || !strings.Contains(narrow, "(1 column hidden") {
		t.Errorf("a narrow terminal gets:\n%s", narrow)
	}
	if wide := onTerminal(200); !strings.Contains(wide, st.Nodes[0].Address) || strings.Contains(wide, "hidden") {
		t.Errorf("a wide terminal gets:\n%s", wide)
	}
}
