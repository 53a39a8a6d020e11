package flotilla

import (
	"context"
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/node/nodelog"
	"flotilla/internal/replica/guard"
	"flotilla/internal/replica/repair"
	"flotilla/internal/replica/scrub"
	"flotilla/internal/util/eventlog"
	"flotilla/raft/multiraft"
)

// ErrReopen may be returned, wrapped, by a constructor, Apply, Freeze or Restore, or be passed to
// Host.ReportDamage. The replica goes out of service, and the running node starts it again: it
// calls the constructor, and brings the new machine up to date from the local snapshot and log. The
// earlier machine is not called again and not closed. So a Durable machine whose state is damaged
// should set that state aside, and begin at 0.
//
// Only if the snapshot and log do not suffice is the replica filled from its peers. A keyspace's
// replica repairs its file with their help, or fetches a snapshot from one of them.
//
// The node also tries again automatically if the start of a replica lacks disk space, descriptors
// or memory, or meets an I/O error. If the disk fails a read of the log later, a machine without
// Close is replaced as after ErrReopen, and a machine with Close as after ErrDamaged.
var ErrReopen = multiraft.ErrReopen

// ReportDamage says that the stored state of a group's machine is corrupt. It has the effect of
// ErrDamaged, or of ErrReopen if cause wraps that. It does not block.
func (h *Host) ReportDamage(id GroupID, cause error) {
	if !guard.Aborted(cause) { // a panic in a keyspace says nothing about its data
		cause = fmt.Errorf("%w: %w", ErrDamaged, cause)
	}
	h.quarantine(id, cause)
}

func (h *Host) quarantine(id GroupID, cause error) {
	h.engine.Quarantine(id, cause)
	h.steward.Wake()
}

func (h *Host) newScrubber() *scrub.Scrubber {
	return scrub.New(scrub.Config{
		Interval:  h.cfg.ScrubInterval,
		Log:       h.store,
		Snapshots: h.snapshotFiles,
		Keyspaces: h.keyspaces.Scrub,
		Busy:      h.engine.Busy,
		Catalog:   h.catalog.Scrub,
		Damaged:   h.quarantine,
		Remake: func(ctx context.Context, g GroupID) error {
			_, err := h.engine.MakeAnySnapshot(ctx, g)
			return err
		},
		Events: func(e scrub.Event) { eventlog.Write(h.log, nodelog.Level(e), "scrub", e) },
	})
}

func (h *Host) newRepairer() *repair.Repairer {
	node := repairHost{h}
	return repair.New(h.ctx, repair.Config{
		Self:            h.identity.NodeID,
		Heartbeat:       h.cfg.Heartbeat,
		ElectionTimeout: h.cfg.ElectionTimeout,
		Rate:            h.cfg.SnapshotRate,
		Busy:            h.engine.Busy,
		Log:             h.log,
		Replicas:        h.engine,
		Snapshots:       h.engine,
		SnapshotReader:  h.snapshotStore,
		Catalog:         node,
		Peers:           node,
		Node:            node,
		LogBounds:       h.store.Bounds,
		Staged:          h.snapshotFiles.Staged,
		Send:            h.courier.Send,
		Files:           h.keyspaces.Mender(),
		Guard:           h.guard,
	})
}

// repairHost implements repair.Catalog, repair.Peers and repair.Node.
type repairHost struct{ *Host }

func (h repairHost) Entry(id GroupID) *catalog.Group { return h.catalogGroup(id) }
func (h repairHost) IsKeyspace(id GroupID) bool {
	return h.cfg.isKeyspace(h.catalogGroup(id).Kind)
}
func (h repairHost) Connected(peer NodeID) bool { return h.isConnected(peer) }
func (h repairHost) WakeSteward()               { h.steward.Wake() }

func (h repairHost) AppliedAt(ctx context.Context, peer NodeID, id GroupID) (Index, error) {
	p, err := h.Group(id).positionAt(ctx, peer)
	return p.Applied, err
}

func (h repairHost) LeadsAt(ctx context.Context, peer NodeID, id GroupID) error {
	return h.engine.LeadsAt(ctx, peer, id)
}

func (h repairHost) GroupConfig(id GroupID) multiraft.GroupConfig {
	return h.groupConfig(h.catalogGroup(id))
}

func (h repairHost) Differs(id GroupID) bool {
	return slices.Contains(h.checker.KeptInService(), id) || slices.Contains(h.checker.Disputed(), id)
}
