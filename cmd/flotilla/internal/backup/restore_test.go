package backup

import (
	"errors"
	"strings"
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
	"flotilla/server/backup"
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
		got := willShip(protocol.KeyspaceStatus{Name: c.name, Group: 7, State: c.state}, time.Now())
		if got != c.want {
			t.Errorf("waiting for %s: %v", c.name, got)
		}
	}
}

func TestAKeyspaceThatTheBackupHasYetToReachIsToldFromAnUnknownOne(t *testing.T) {
	running := map[wire.GroupID]protocol.KeyspaceStatus{
		6: {Name: "a-replaced-6", Group: 6, Stage: "kept", FormerName: "a"},
		7: {Name: "a", Group: 7},
	}
	for name, want := range map[string]string{
		"a":            "keyspace a is not backed up yet",
		"b":            "it has no keyspace b",
		"a-replaced-6": "as group 6; see 'flotilla backup list a'",
		"a-replaced-5": "under its real name",
	} {
		err := notInBackup(name, running)
		if !errors.Is(err, backup.ErrNoMoment) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", name, err, want)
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
		notes := survivorNotes(protocol.KeyspaceStatus{Name: "a", State: c.state, Revision: 9}, c.moment, c.saved)
		if len(notes) != c.notes {
			t.Errorf("%+v: %q", c, notes)
		}
	}
}

func TestVerifyDoesNotWaitForALostQuorum(t *testing.T) {
	for state, want := range map[string]bool{protocol.GroupShort: true, protocol.GroupLeaderless: false} {
		k := protocol.KeyspaceStatus{State: state, Backup: &protocol.KeyspaceBackup{}}
		if canBeCompared(k) != want {
			t.Errorf("a keyspace that is %s is compared: %v", state, !want)
		}
	}
}
