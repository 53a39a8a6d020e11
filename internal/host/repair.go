package host

import (
	"context"
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/host/nodelog"
	"flotilla/internal/host/replica/repair"
	"flotilla/internal/host/replica/scrub"
	"flotilla/internal/util/eventlog"
	"flotilla/internal/util/guard"
	"flotilla/raft/multiraft"
)

// ReportDamage reports that the stored state of a group's machine is corrupt.
func (h *Host) ReportDamage(id GroupID, cause error) {
	if !guard.Aborted(cause) { // a recovered panic does not show that the data is damaged
		cause = fmt.Errorf("%w: %w", repair.ErrDamaged, cause)
	}
	h.quarantine(id, cause)
}

// quarantine takes the replica of group id out of service, and wakes the steward to deal with it.
func (h *Host) quarantine(id GroupID, cause error) {
	h.engine.Quarantine(id, cause)
	h.steward.Wake()
}

// newScrubber returns the scrubber, which regularly reads the node's files to find damage.
func (h *Host) newScrubber() *scrub.Scrubber {
	return scrub.New(scrub.Config{
		Interval:  h.cfg.ScrubInterval,
		Log:       h.dir.Log,
		Snapshots: h.dir.Snapshots,
		Keyspaces: h.keyspaces.Scrub,
		Busy:      h.engine.Busy,
		Catalog:   h.dir.Catalog.Scrub,
		Damaged:   h.quarantine,
		Remake: func(ctx context.Context, g GroupID) error {
			_, err := h.engine.MakeAnySnapshot(ctx, g)
			return err
		},
		Events: func(e scrub.Event) { eventlog.Write(h.log, nodelog.Level(e), "scrub", e) },
	})
}

// newRepairer returns the repairer, which brings replicas that are out of service back.
func (h *Host) newRepairer() *repair.Repairer {
	node := repairHost{h}
	return repair.New(h.ctx, repair.Config{
		Self:            h.NodeID(),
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
		LogBounds:       h.dir.Log.Bounds,
		Staged:          h.dir.Snapshots.Staged,
		Send:            h.courier.Send,
		Files:           h.keyspaces.Mender(),
		Guard:           h.guard,
	})
}

// repairHost is the node as the repairer sees it. It implements repair.Catalog, repair.Peers and
// repair.Node, which document the methods.
type repairHost struct{ *Host }

func (h repairHost) Entry(id GroupID) *catalog.Group { return h.dir.Group(id) }
func (h repairHost) IsKeyspace(id GroupID) bool {
	return h.cfg.IsKeyspace(h.dir.Group(id).Kind)
}

func (h repairHost) IsReferable(id GroupID) bool {
	return h.machines.IsSized(id) || h.IsKeyspace(id)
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
	status, _ := h.engine.GroupStatus(id)
	return h.machines.RestartConfig(h.dir.Group(id), status.Err)
}

// Differs reports whether this node's replica is still in service although a check has found that
// it differs from another replica.
func (h repairHost) Differs(id GroupID) bool {
	return slices.Contains(h.checker.KeptInService(), id) || slices.Contains(h.checker.Disputed(), id)
}
