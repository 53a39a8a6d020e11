package restorepoint

import (
	"testing"

	"flotilla/client/protocol"
	"flotilla/server/backup"
)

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
