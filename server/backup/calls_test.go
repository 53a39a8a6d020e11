package backup

import (
	"testing"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/testutil/peerrpctest"
	"flotilla/quictransport/peerrpc"
)

// The encoders of 0.3 wrote these bytes.
func TestCallsKeepTheirBytes(t *testing.T) {
	announced := gossip{5, []position{{7, "a", 9, 300, 1, 2, 3}}, []flotilla.GroupID{8}}
	toldHex := "9305919707a16109cd012c0102039108"
	peerrpctest.Golden(t, gossipService, "backup.gossip", announced, toldHex, announced, toldHex)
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
		probeService,
		"backup.probe",
		probe{settings, "p"},
		"9298a22f62a165a172a16391c4016bcd012c3c05a170",
		peerrpc.None{},
		"",
	)
}
