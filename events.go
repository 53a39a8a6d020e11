package flotilla

import (
	"context"
	"errors"
	"iter"
	"log/slog"

	"flotilla/catalog"
	"flotilla/catalog/steward"
	"flotilla/internal/bell"
	"flotilla/internal/eventlog"
	"flotilla/internal/scrub"
	"flotilla/quictransport"
	"flotilla/raft/logstore"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream/courier"
)

// Lower packages emit typed events and never log; here they become log lines.

func (h *Host) logEvent(e logstore.Event) { eventlog.Write(h.log, levelOf(e), "log", e) }

func (h *Host) engineEvent(e multiraft.Event) {
	h.bursts.Write(h.log, levelOf(e), "raft", uint64(burstGroup(e)), e)
	h.events.Tell(e)
	switch e.(type) {
	case multiraft.MembershipChanged, multiraft.LeaderChanged:
		if h.steward != nil { // nil while the engine is made
			h.steward.Wake()
		}
	}
}

// burstGroup returns the group of an event that thousands of healthy groups may have at once, and 0 for other events.
func burstGroup(e multiraft.Event) GroupID {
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

func (h *Host) stepEvent(e steward.StepFailed) {
	level := slog.LevelInfo
	if refused := (*Error)(nil); errors.As(e.Err, &refused) && refused.Retryable() {
		level = slog.LevelDebug // it is tried again, and most often only early
	}
	eventlog.Write(h.log, level, "placement", e)
}

// courierEvent logs and publishes an event of a snapshot transfer.
func (h *Host) courierEvent(e courier.Event) {
	level := levelOf(e)
	if ended, ok := e.(courier.TransferEnded); ok && ended.Trouble() && !h.closing.Load() {
		level = slog.LevelWarn
	}
	eventlog.Write(h.log, level, "snapshots", e)
	h.events.Tell(e)
}

// Event is something that happened on this node and ends up in its log: one of the types of the packages raft/multiraft and
// snapshotstream/courier.
type Event any

// Events yields this node's events from this call on, until ctx ends or the node closes. A slow consumer loses the oldest events.
// The second value counts the events lost right before the one yielded.
func (h *Host) Events(ctx context.Context) iter.Seq2[Event, int] {
	return h.events.Listen(ctx, eventQueue)
}

// Topology yields the current catalog, and a newer one after each change of nodes, groups or routing, until ctx ends or the node
// closes. Applied rises with each view, but views may be skipped. They are immutable.
func (h *Host) Topology(ctx context.Context) iter.Seq[*catalog.View] {
	changes := h.views.Listen(ctx, 1)
	return func(yield func(*catalog.View) bool) {
		last := h.catalog.View()
		if !yield(last) {
			return
		}
		for v := range changes {
			if v.Applied <= last.Applied { // published before the first view was taken
				continue
			}
			if last = v; !yield(v) {
				return
			}
		}
	}
}

// eventQueue bounds the events that wait for one listener.
const eventQueue = 1024

func levelOf(e any) slog.Level {
	switch e := e.(type) {
	case multiraft.GroupRefused:
		if e.Reason != wire.RefuseUnknownGroup { // a peer that has yet to make its replica is usual
			return slog.LevelWarn
		}
	case logstore.Rotated, logstore.Unlinked, logstore.Draining, multiraft.SnapshotSending, multiraft.SnapshotSent: // the courier logs transfers
		return slog.LevelDebug
	case scrub.LogDamaged, scrub.LogRenewed, scrub.SnapshotDamaged, scrub.PassFailed, logstore.Corrupted, logstore.SpaceLow, logstore.HousekeepingFailed, multiraft.DiskStalled, multiraft.DiskSlow, multiraft.DiskFull,
		multiraft.MachineStuck, multiraft.RequestPanicked,
		multiraft.ApplyWaits, multiraft.ChangeRefused, multiraft.SnapshotDamaged, multiraft.SnapshotFailed, courier.NotInstalled:
		return slog.LevelWarn
	case logstore.Quarantined, logstore.Fenced, multiraft.GroupQuarantined, multiraft.LogFenced:
		return slog.LevelError
	}
	return slog.LevelInfo
}

func (h *Host) transportEvent(e quictransport.Event) {
	level := slog.LevelInfo
	if e.Trouble() && !h.closing.Load() {
		level = slog.LevelWarn
	}
	args := []any{"peer", e.Peer, "addr", e.Addr}
	if e.Err != nil {
		args = append(args, "error", e.Err)
	}
	h.log.Log(context.Background(), level, "peer "+e.Kind.String(), args...)
	h.heedRefusal(e)
	if e.Kind == quictransport.EventConnected {
		bell.Ring(h.peerMet)
	}
}
