package metrics

import (
	"maps"
	"testing"
	"time"

	"flotilla/quictransport"
)

func TestEachPeerHasItsRoundTripAndLoss(t *testing.T) {
	got := map[string]float64{}
	send := func(name, _ string, value float64, labels ...string) {
		if len(labels) == 2 && labels[0] == "peer" {
			got[name+" "+labels[1]] = value
		}
	}
	paths := []quictransport.PathStats{{Peer: 2, RoundTrip: 80 * time.Millisecond, Loss: 0.01, Carriers: 5}}
	sendTransport(&quictransport.Stats{Paths: paths}, send, send)
	want := map[string]float64{
		"peer_round_trip_seconds 2": 0.08,
		"peer_loss_ratio 2":         0.01,
		"peer_detour 2":             0,
		"peer_carriers 2":           5,
	}
	if !maps.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}
