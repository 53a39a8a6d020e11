package backupcheck

import (
	"testing"
	"time"

	"flotilla/client/protocol"
)

func TestNoCommandWaitsForWhatARestoreKeeps(t *testing.T) {
	for _, c := range []struct {
		name, state string
		want        bool
	}{
		{"a", protocol.GroupOK, true},
		{"a-replaced-6", protocol.GroupOK, true},
		{"a-replaced-7", protocol.GroupOK, false},
		{"a-restoring-x2y3z4", protocol.GroupSuspended, false},
		{"db-restoring-backup", protocol.GroupOK, true},
	} {
		got := WillShip(protocol.KeyspaceStatus{Name: c.name, Group: 7, State: c.state}, time.Now())
		if got != c.want {
			t.Errorf("waiting for %s: %v", c.name, got)
		}
	}
}
