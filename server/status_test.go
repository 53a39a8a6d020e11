package server

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/snapshotstream/courier"
)

// TestStatusOfTransfers: clients see the snapshots that a node sends and receives.
func TestStatusOfTransfers(t *testing.T) {
	c := newCluster(t, newBackend(1), 1, defaultLimits())
	began := time.Now()
	x := flotilla.Transfer{
		Group:     3,
		Peer:      2,
		Direction: courier.Out,
		Index:     9,
		Done:      7 << 20,
		Before:    5 << 20,
		Total:     8 << 20,
		Since:     began,
	}
	want := []protocol.TransferStatus{{
		Group:       3,
		Peer:        2,
		Direction:   "out",
		Index:       9,
		BytesDone:   7 << 20,
		BytesBefore: 5 << 20,
		BytesTotal:  8 << 20,
		ElapsedMS:   1500,
	}}
	c.nodes[0].transfers.Store(&[]protocol.TransferStatus{transferStatus(&x, began.Add(1500*time.Millisecond))})
	if st, err := c.dial(t).Status(t.Context()); err != nil || !cmp.Equal(st.Transfers, want) {
		t.Errorf("a client sees %+v: %v", st.Transfers, err)
	}
}
