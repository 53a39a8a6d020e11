package main

import (
	"strings"
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/server/backup"
)

func TestNoCommandWaitsForWhatARestoreKeeps(t *testing.T) {
	for name, want := range map[string]bool{"a": true, "a-replaced-6": true, "a-replaced-7": false, "a-restoring-x2y3z4": false} {
		if got := willShip(protocol.KeyspaceStatus{Name: name, Group: 7, State: protocol.GroupOK}, time.Now()); got != want {
			t.Errorf("waiting for %s: %v", name, got)
		}
	}
}

func TestBackupWithLostObjectsIsNotCurrent(t *testing.T) {
	got := keyspaceFacts(protocol.KeyspaceStatus{Backup: &protocol.KeyspaceBackup{Error: "lost"}}, shownSpace{}, false).String()
	if !strings.Contains(got, "incomplete, has revision 0, not yet seen whole") {
		t.Error(got)
	}
}

func TestBackupWithoutALeaderIsNotCurrent(t *testing.T) {
	for state, want := range map[string]string{protocol.GroupLeaderless: "unknown", protocol.GroupShort: "current"} {
		if got := backupState(protocol.KeyspaceStatus{State: state, Backup: &protocol.KeyspaceBackup{}}); got != want {
			t.Errorf("the backup of a keyspace that is %s is %s, want %s", state, got, want)
		}
	}
}

func TestRestoreNamesASurvivorThatIsAheadOfTheBackup(t *testing.T) {
	for _, c := range []struct {
		state  string
		moment backup.Moment
		saved  int64
		notes  int
	}{
		{protocol.GroupLeaderless, backup.Moment{}, 8, 1},
		{protocol.GroupLeaderless, backup.Moment{}, 9, 0},
		{protocol.GroupLeaderless, backup.Moment{Revision: 8}, 8, 0},
		{protocol.GroupOK, backup.Moment{}, 8, 0},
	} {
		if notes := survivorNotes(protocol.KeyspaceStatus{Name: "a", State: c.state, Revision: 9}, c.moment, c.saved); len(notes) != c.notes {
			t.Errorf("%+v: %q", c, notes)
		}
	}
}
