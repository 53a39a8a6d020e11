// Package nodelog decides what a node logs of the events of lower packages and of changes to the
// catalog, and at which level. Package eventlog formats the lines.
package nodelog

import (
	"errors"
	"log/slog"

	"flotilla/internal/host/replica/scrub"
	"flotilla/internal/host/steward"
	"flotilla/raft/logstore"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream/courier"
)

// These are the messages of the warnings that the system grants a small UDP buffer.
const (
	SmallReceiveBufferMessage = "the UDP receive buffer is too small, which can lower throughput"
	SmallSendBufferMessage    = "the UDP send buffer is too small, so a dead peer can delay the packets to live ones"
)

// Level returns the level of an event of the log store, the engine, the courier, the steward or
// the scrub.
func Level(e any) slog.Level {
	switch e := e.(type) {
	case multiraft.GroupRefused:
		// It is normal that a peer has yet to create its replica.
		if e.Reason != wire.RefuseUnknownGroup {
			return slog.LevelWarn
		}
	case steward.StepFailed:
		if refused, ok := errors.AsType[*wire.Error](e.Err); ok && refused.Retryable() {
			return slog.LevelDebug // The step is retried, and most often it was only too early.
		}
	case logstore.Rotated, logstore.Unlinked, logstore.Draining, multiraft.SnapshotSending, multiraft.SnapshotSent:
		// These are routine, and the courier logs snapshot transfers itself.
		return slog.LevelDebug
	case scrub.LogDamaged, scrub.LogRenewed, scrub.FileMended, scrub.SnapshotDamaged, scrub.PassFailed,
		logstore.Corrupted, logstore.SpaceLow, logstore.HousekeepingFailed, multiraft.DiskStalled,
		multiraft.DiskSlow, multiraft.DiskFull,
		multiraft.MachineStuck, multiraft.RequestPanicked,
		multiraft.ApplyWaits, multiraft.ChangeRefused, multiraft.SnapshotDamaged, multiraft.SnapshotFailed,
		courier.NotInstalled:
		return slog.LevelWarn
	case logstore.Quarantined, logstore.Fenced, multiraft.GroupQuarantined, multiraft.LogFenced:
		return slog.LevelError
	}
	return slog.LevelInfo
}

// BurstGroup returns the group of an event that thousands of healthy groups may have at the same
// time, as after a restart. The caller can so limit how many of them it logs. For other events it
// returns 0.
func BurstGroup(e multiraft.Event) wire.GroupID {
	switch e := e.(type) {
	case multiraft.LeaderChanged:
		return e.Group
	case multiraft.MembershipChanged:
		return e.Group
	case multiraft.GroupRefused:
		return e.Group
	case multiraft.SnapshotMade:
		return e.Group
	case multiraft.SnapshotInstalled:
		return e.Group
	}
	return 0
}
