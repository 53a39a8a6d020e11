package survey

import (
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/client/protocol"
)

func TestDamagedMajorityIsToldTheWayOut(t *testing.T) {
	w := healthy(1)
	w.ail(2, 2, protocol.ReplicaOutOfService)
	w.ail(3, 3, protocol.ReplicaOutOfService)
	if f := w.at(4).Findings[0]; f.Code != "majority_out_of_service" || !strings.HasSuffix(f.Text, "group 1") ||
		!strings.Contains(f.Next, "flotilla offline save") || len(f.Next) > protocol.MaxTextBytes {
		t.Errorf("the first finding is %+v", f)
	}
}

func TestDamagedKeyspaceIsToldToRestore(t *testing.T) {
	w := healthy(1)
	for at := range w {
		w.group(at).Kind = catalog.KeyspaceKind
	}
	w.ail(2, 2, protocol.ReplicaOutOfService)
	w.ail(3, 3, protocol.ReplicaOutOfService)
	if f := w.at(4).Findings[0]; f.Code != "majority_out_of_service" || !strings.Contains(f.Next, "flotilla keyspace restore") ||
		len(f.Next) > protocol.MaxTextBytes {
		t.Errorf("the first finding is %+v", f)
	}
}

// A restore would throw away the writes that the repair is about to bring back.
func TestKeyspaceThatIsBeingMendedIsToldToWait(t *testing.T) {
	w := healthy(1)
	for at := range w {
		w.group(at).Kind = catalog.KeyspaceKind
	}
	w.ail(2, 2, protocol.ReplicaOutOfService)
	w.ail(3, 3, protocol.ReplicaOutOfService)
	w[3].Transfers = []protocol.TransferStatus{{Group: 1, Peer: 1, Direction: "in"}}
	if f := w.at(4).Findings[0]; f.Code != "majority_out_of_service" || !strings.Contains(f.Text, "being mended") ||
		!strings.Contains(f.Next, "keep node 1 running") || strings.Contains(f.Next, "restore") {
		t.Errorf("the first finding is %+v", f)
	}
}

func TestReplacedKeyspaceIsToldToBeDeleted(t *testing.T) {
	w := healthy(1)
	for at := range w {
		w.group(at).Kind = catalog.KeyspaceKind
		w[at].Keyspaces = []protocol.KeyspaceStatus{{Name: "a-replaced-1", Group: 1}}
	}
	w.ail(2, 2, protocol.ReplicaOutOfService)
	w.ail(3, 3, protocol.ReplicaOutOfService)
	if f := w.at(4).Findings[0]; f.Code != "majority_out_of_service" || !strings.HasSuffix(f.Next, "`flotilla keyspace delete a-replaced-1`") {
		t.Errorf("the first finding is %+v", f)
	}
}
