package survey

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// situation is what has happened to the cluster of healthy, whose group 1 is on nodes 1 to 3.
type situation struct {
	// keyspace is the name of group 1, which is otherwise one of kv.
	keyspace                       string
	down, removed, listed, damaged []wire.NodeID
}

func (s situation) findings() []protocol.Finding {
	w := healthy(1)
	for at, r := range w {
		if s.keyspace != "" {
			w.group(at).Kind, r.Keyspaces = catalog.KeyspaceKind, []protocol.KeyspaceStatus{{
				Name:  s.keyspace,
				Group: 1,
			}}
		}
		if len(s.down) > 1 {
			held := emit.Finding(findings.ReplacementHeld, phrase.Words("down together with others"),
				phrase.Next("remove", "use `flotilla member remove`"))
			r.Findings = append(r.Findings, held)
		}
		for _, id := range s.listed {
			r.Nodes = append(r.Nodes, protocol.NodeStatus{ID: id, State: "listed"})
		}
	}

	for _, id := range s.damaged {
		w.setUnhealthy(id, id, protocol.ReplicaOutOfService)
	}
	for _, id := range slices.Concat(s.down, s.removed) {
		w.stop(id)
	}

	for _, r := range w {
		for _, id := range s.removed {
			r.Nodes[id-1].State = "removed"
			r.Groups[0].Voters = slices.DeleteFunc(slices.Clone(r.Groups[0].Voters), func(n wire.NodeID) bool {
				return n == id
			})
		}
	}
	return slices.DeleteFunc(w.mergeAt(4).Findings, func(f protocol.Finding) bool {
		return f.Code == findings.NodeListed.Code
	})
}

func TestStatusNamesOneCommand(t *testing.T) {
	type nodes = []wire.NodeID
	command := regexp.MustCompile("`flotilla ([^`]*)`")
	for name, c := range map[string]struct {
		situation
		// want is all that the findings advise, and code is the first finding.
		code, want string
	}{
		"every quorum is kept":           {situation{keyspace: "a", down: nodes{3, 5}}, "node_down", "member remove"},
		"a keyspace has no quorum":       {situation{keyspace: "a", down: nodes{2, 3}}, "group_leaderless", "cluster recover --gone 2,3"},
		"a group of kv has none":         {situation{down: nodes{2, 3}}, "group_leaderless", "cluster recover --gone 2,3"},
		"group 0 has none either":        {situation{keyspace: "a", down: nodes{2, 3, 5}}, "catalog_without_majority", "cluster recover --gone 2,3,5"},
		"no replica is left":             {situation{keyspace: "a", down: nodes{1, 2, 3}}, "catalog_without_majority", "cluster recover --gone 1,2,3"},
		"a node has yet to join":         {situation{down: nodes{2, 3}, listed: nodes{7}}, "group_leaderless", "cluster recover --gone 2,3"},
		"one of two is removed by force": {situation{keyspace: "a", down: nodes{2}, removed: nodes{3}}, "group_leaderless", "cluster recover --gone 2,3"},
		"both are removed by force":      {situation{keyspace: "a", removed: nodes{2, 3}}, "majority_removed", "cluster recover --gone 2,3"},
		"likewise for kv":                {situation{removed: nodes{2, 3}}, "majority_removed", "cluster recover --gone 2,3"},
		"and another is down":            {situation{down: nodes{5}, removed: nodes{2, 3}}, "majority_removed", "cluster recover --gone 2,3,5"},
		"a restore has replaced it":      {situation{keyspace: "a-replaced-1", removed: nodes{2, 3}}, "majority_removed", "cluster recover --gone 2,3"},
		"one is down and one is damaged": {situation{keyspace: "a", down: nodes{2}, damaged: nodes{3}}, "group_leaderless", "cluster recover --gone 2"},
		"a keyspace is damaged":          {situation{keyspace: "a", damaged: nodes{2, 3}}, "majority_out_of_service", "keyspace restore a"},
		"a group of kv is damaged":       {situation{damaged: nodes{2, 3}}, "majority_out_of_service", "cluster restore"},
	} {
		found := c.findings()
		var advised []string
		for _, f := range found {
			if len(f.Next) > protocol.MaxTextBytes {
				t.Errorf("%s: the advice of %s is too long", name, f.Code)
			}
			// The command in the caution changes nothing.
			remedy := strings.Replace(f.Next, findings.CutOffCaution, "", 1)
			for _, m := range command.FindAllStringSubmatch(remedy, -1) {
				advised = append(advised, m[1])
			}
		}
		advised = slices.Compact(advised)
		if !slices.Equal(advised, []string{c.want}) ||
			found[0].Code != c.code ||
			!strings.Contains(found[0].Next, c.want) {
			t.Errorf("%s: status advises %q in %+v", name, advised, found)
		}
	}
}

// The nodes that are away may have writes that an export lacks, and would obey the deletion.
func TestNoAdviceDeletesAReplacedKeyspaceWithoutAQuorum(t *testing.T) {
	type nodes = []wire.NodeID
	for want, s := range map[string]situation{
		"start the nodes that are down": {down: nodes{2, 3}},
		"cluster recover --gone 2,3":    {removed: nodes{2, 3}},
		"`flotilla aside list`":         {removed: nodes{1, 2, 3}},
		"start its nodes that are down": {down: nodes{1}, damaged: nodes{2, 3}},
	} {
		s.keyspace = "a-replaced-1"
		var steps []string
		for _, f := range s.findings() {
			steps = append(steps, f.Next)
		}
		advice := strings.Join(steps, "\n")
		if !strings.Contains(advice, want) || strings.Contains(advice, "delete") {
			t.Errorf("want %q and no deletion in:\n%s", want, advice)
		}
	}
}

// A recovery alone would leave the finding as it is, unless the backup has the group.
func TestGroupWithoutAnyReplicaMayHaveToBeGivenUp(t *testing.T) {
	for want, removed := range map[string][]wire.NodeID{
		findings.RecoverRemoved:  {2, 3},
		findings.RecoverOrGiveUp: {1, 2, 3},
	} {
		found := situation{keyspace: "a", removed: removed}.findings()
		if found[0].Code != findings.MajorityRemoved.Code || found[0].Facts.Step != want {
			t.Errorf("without the nodes %v, the findings are %+v", removed, found)
		}
	}
}

func TestAdviceFitsWithManyLostNodes(t *testing.T) {
	m := merger{view: &protocol.Status{}}
	for id := range wire.NodeID(protocol.MaxNodes) {
		m.view.Nodes = append(m.view.Nodes, protocol.NodeStatus{ID: wire.MaxNodeID - id, State: "down"})
		a := m.recoveryStep(findings.StartOrRecoverStalled).String()
		b := m.adviceAfterRemovals().String()
		c := m.recoveryStep(findings.RecoverOrGiveUp).String()
		if max(len(a), len(b), len(c)) > protocol.MaxTextBytes {
			t.Fatalf("too long:\n%s\n%s\n%s", a, b, c)
		}
	}
}
