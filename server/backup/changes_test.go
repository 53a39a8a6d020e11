package backup_test

import (
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/ship"
)

// The replica has restarted, and so does not know when it has first applied the commands.
func TestCommandWithoutATimeDelaysNoLaterOne(t *testing.T) {
	proposed := time.Now().Add(-time.Minute).UnixMilli()
	commands := []flotilla.Command{
		{Index: 1, Data: put("a", "v", 0)},
		{Index: 2, Data: mvccwire.AppendTime(put("b", "v", 0), proposed)},
	}
	var e records.Extent
	ship.EncodeChanges(&e, commands, nil)
	if e.First != proposed || e.Last != proposed {
		t.Errorf("the changes are from %d to %d, want %d", e.First, e.Last, proposed)
	}
}
