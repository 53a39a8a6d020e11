package survey

import (
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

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
			w.setUnhealthy(at, at, protocol.ReplicaOutOfService)
			if at <= c.fetching {
				w.group(at).Replicas[0].Reason = protocol.ReasonBorrowing
			}
		}
		f := w.mergeAt(4).Findings[0]
		if f.Code != "majority_out_of_service" ||
			strings.Contains(f.Text, "being repaired") != c.wait ||
			strings.Contains(f.Next, "restore") == c.wait {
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
	f := w.mergeAt(4).Findings[0]
	if f.Code != "majority_out_of_service" || !strings.HasSuffix(f.Next, "`flotilla keyspace delete a-replaced-1`") {
		t.Errorf("the first finding is %+v", f)
	}
}

// The replica on the stopped node may be the intact one, and have writes that the backup lacks.
func TestStoppedNodeIsStartedBeforeARestore(t *testing.T) {
	w := healthy(1)
	for at := range w {
		w.group(at).Kind = catalog.KeyspaceKind
	}
	w.setUnhealthy(2, 2, protocol.ReplicaOutOfService)
	w.setUnhealthy(3, 3, protocol.ReplicaOutOfService)
	w.stop(1)
	f := w.mergeAt(4).Findings[0]
	if f.Code != "majority_out_of_service" || !strings.HasPrefix(f.Next, "first start their nodes that are down") {
		t.Errorf("the first finding is %+v", f)
	}
}
