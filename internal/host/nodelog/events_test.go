package nodelog

import (
	"log/slog"
	"testing"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// A new group's replicas are made one after the other, so a peer that lacks its replica is no cause
// for a warning.
func TestLevelOfRefusals(t *testing.T) {
	for why, want := range map[wire.RefuseCode]slog.Level{
		wire.RefuseUnknownGroup: slog.LevelInfo,
		wire.RefuseQuarantined:  slog.LevelWarn,
		wire.RefuseRemoved:      slog.LevelWarn,
	} {
		if got := Level(multiraft.GroupRefused{Reason: why}); got != want {
			t.Errorf("%v is logged as %v, want %v", why, got, want)
		}
	}
}
