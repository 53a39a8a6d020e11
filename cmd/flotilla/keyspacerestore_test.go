package main

import (
	"strings"
	"testing"
	"time"

	"flotilla/client/protocol"
)

func TestParseMoment(t *testing.T) {
	now := time.Date(2026, 3, 1, 13, 10, 0, 0, time.FixedZone("here", 3600))
	for _, text := range []string{
		"2026-03-01T12:00:00Z", "2026-03-01 12:00:00 UTC", "2026-03-01t12:00z", "2026-03-01 13:00", "2026-03-01 14:00:00 +02:00",
		"“2026-03-01T13:00:00”", "10 minutes ago", "10m ago", "9 min 60 seconds AGO",
	} {
		if got, ok := parseMoment(text, now); !ok || !got.Equal(now.Add(-10*time.Minute)) {
			t.Errorf("%s is read as %v, %v", text, got, ok)
		}
	}
	for _, text := range []string{"", "ago", "10", "10 minutes", "-1h ago", "03/01/2026", "2026-02-30", "12:00"} {
		if got, ok := parseMoment(text, now); ok {
			t.Errorf("%s is read as %v", text, got)
		}
	}
}

func TestNoCommandWaitsForWhatARestoreKeeps(t *testing.T) {
	for name, want := range map[string]bool{"a": true, "a-replaced-6": true, "a-replaced-7": false, "a-restoring-x2y3z4": false} {
		if got := willShip(protocol.KeyspaceStatus{Name: name, Group: 7, State: protocol.GroupOK}, time.Now()); got != want {
			t.Errorf("waiting for %s: %v", name, got)
		}
	}
}

func TestBackupWithLostObjectsIsNotCurrent(t *testing.T) {
	got := keyspaceFacts(protocol.KeyspaceStatus{Backup: &protocol.KeyspaceBackup{Error: "lost"}}).String()
	if !strings.Contains(got, "incomplete, has revision 0, not yet seen whole") {
		t.Error(got)
	}
}
