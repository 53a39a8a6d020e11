package ship

import (
	"testing"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/testutil/peerrpctest"
	"flotilla/quictransport/peerrpc"
	"flotilla/server/backup/internal/progress"
)

// The encoders of 0.3 wrote these bytes.
func TestCallsKeepTheirBytes(t *testing.T) {
	announced := progress.Gossip{Series: 5, Positions: []progress.Position{{Group: 7, Name: "a", Index: 9, Revision: 300, Shipped: 1, BaseAt: 2, SinceBase: 3}}, Wanted: []flotilla.GroupID{8}}
	toldHex := "9305919707a16109cd012c0102039108"
	peerrpctest.Golden(t, progress.GossipService, "backup.gossip", announced, toldHex, announced, toldHex)
	settings := catalog.Backup{
		To:           "/b",
		Endpoint:     "e",
		Region:       "r",
		Credentials:  "c",
		Recipients:   []string{"k"},
		KeepSeconds:  300,
		EverySeconds: 60,
		Series:       5,
	}
	peerrpctest.Golden(
		t,
		ProbeService,
		"backup.probe",
		Probe{settings, "p"},
		"9298a22f62a165a172a16391c4016bcd012c3c05a170",
		peerrpc.None{},
		"",
	)
}
