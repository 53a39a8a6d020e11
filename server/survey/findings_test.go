package survey

import (
	"slices"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

func TestDamagedMajorityIsToldTheRemedy(t *testing.T) {
	w := healthy(1)
	w.setUnhealthy(2, 2, protocol.ReplicaOutOfService)
	w.setUnhealthy(3, 3, protocol.ReplicaOutOfService)
	if f := w.mergeAt(4).Findings[0]; f.Code != "majority_out_of_service" || !strings.HasSuffix(f.Text, "group 1") ||
		!strings.Contains(f.Next, "flotilla offline save") || len(f.Next) > protocol.MaxTextBytes {
		t.Errorf("the first finding is %+v", f)
	}
}

func TestDamagedKeyspaceIsToldToRestore(t *testing.T) {
	w := healthy(1)
	for at := range w {
		w.group(at).Kind = catalog.KeyspaceKind
	}
	w.setUnhealthy(2, 2, protocol.ReplicaOutOfService)
	w.setUnhealthy(3, 3, protocol.ReplicaOutOfService)
	if f := w.mergeAt(4).Findings[0]; f.Code != "majority_out_of_service" || !strings.Contains(f.Next, "flotilla keyspace restore") ||
		len(f.Next) > protocol.MaxTextBytes {
		t.Errorf("the first finding is %+v", f)
	}
}

// A restore would throw away the writes that the repair is about to bring back.
func TestOnlyAKeyspaceThatWillHaveAMajorityIsToldToWait(t *testing.T) {
	for _, c := range []struct {
		out, fetching wire.NodeID
		wait          bool
	}{{2, 1, true}, {2, 2, true}, {3, 1, false}} {
		w := healthy(1)
		for at := range w {
			w.group(at).Kind = catalog.KeyspaceKind
		}
		for at := wire.NodeID(1); at <= c.out; at++ {
			if w.setUnhealthy(at, at, protocol.ReplicaOutOfService); at <= c.fetching {
				w.group(at).Replicas[0].Reason = protocol.ReasonBorrowing
			}
		}
		f := w.mergeAt(4).Findings[0]
		if f.Code != "majority_out_of_service" || strings.Contains(f.Text, "being mended") != c.wait || strings.Contains(f.Next, "restore") == c.wait {
			t.Errorf("%d are out of service and %d fetch state: the first finding is %+v", c.out, c.fetching, f)
		}
	}
}

func TestReplacedKeyspaceIsToldToBeDeleted(t *testing.T) {
	w := healthy(1)
	for at := range w {
		w.group(at).Kind = catalog.KeyspaceKind
		w[at].Keyspaces = []protocol.KeyspaceStatus{{Name: "a-replaced-1", Group: 1}}
	}
	w.setUnhealthy(2, 2, protocol.ReplicaOutOfService)
	w.group(2).Replicas[0].Reason = protocol.ReasonBorrowing // nobody waits for that any more
	w.setUnhealthy(3, 3, protocol.ReplicaOutOfService)
	if f := w.mergeAt(4).Findings[0]; f.Code != "majority_out_of_service" || !strings.HasSuffix(f.Next, "`flotilla keyspace delete a-replaced-1`") {
		t.Errorf("the first finding is %+v", f)
	}
}

func TestLostQuorumIsToldTheSmallestRecovery(t *testing.T) {
	for _, c := range []struct {
		keyspace string
		down     []wire.NodeID
		want     string
	}{
		{"a", []wire.NodeID{1, 2}, "keyspace export NAME FILE --stale"},
		{"a", []wire.NodeID{1, 2, 5}, "recover group 0 first"},
		{"a-replaced-1", []wire.NodeID{1, 2}, "keyspace delete"},
		{"", []wire.NodeID{1, 2}, "group recover"},
	} {
		w := healthy(1)
		for at := range w {
			if c.keyspace != "" {
				w.group(at).Kind, w[at].Keyspaces = catalog.KeyspaceKind, []protocol.KeyspaceStatus{{Name: c.keyspace, Group: 1}}
			}
		}
		for _, id := range c.down {
			w.stop(id)
		}
		found := w.mergeAt(4).Findings
		if !slices.ContainsFunc(found, func(f protocol.Finding) bool {
			return f.Code == "group_leaderless" && strings.Contains(f.Next, c.want) && len(f.Next) <= protocol.MaxTextBytes
		}) {
			t.Errorf("%+v: the findings are %+v", c, found)
		}
	}
}
