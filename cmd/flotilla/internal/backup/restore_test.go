package backup

import (
	"errors"
	"strings"
	"testing"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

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

func TestVerifyDoesNotWaitForALostQuorum(t *testing.T) {
	for state, want := range map[string]bool{protocol.GroupShort: true, protocol.GroupLeaderless: false} {
		k := protocol.KeyspaceStatus{State: state, Backup: &protocol.KeyspaceBackup{}}
		if canBeCompared(k) != want {
			t.Errorf("a keyspace that is %s is compared: %v", state, !want)
		}
	}
}
