package metrics

import (
	"maps"
	"testing"

	"flotilla"
	"flotilla/snapshotstream/courier"
)

// TestTransfers: how many snapshots are on their way, and how much of them is left, each way.
func TestTransfers(t *testing.T) {
	got := map[string]float64{}
	sendTransfers([]flotilla.Transfer{
		{Direction: courier.Out, Done: 3, Total: 10},
		{Direction: courier.Out, Done: 5, Total: 5},
		{Direction: courier.In}, // nothing is known of it yet
	}, func(name, _ string, v float64, labels ...string) {
		got[map[string]string{"snapshot_transfers": "number", "snapshot_transfers_left_bytes": "left"}[name]+
			" "+labels[1]] = v
	})
	want := (map[string]float64{"number in": 1, "left in": 0, "number out": 2, "left out": 7})
	if !maps.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}
