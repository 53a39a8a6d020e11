package flotilla

import (
	"context"
	"time"

	"flotilla/internal/diskspace"
	"flotilla/internal/pause"
	"flotilla/snapshotstream"
)

const (
	// shortBytes is the free space below which a node gives back what it can spare, whatever it hosts. It is twice the reserve of
	// the snapshots.
	shortBytes = 256 << 20
	// A node looks at its room every reclaimEvery. After work it rests reclaimRest times as long as that took, up to maxReclaimRest.
	reclaimEvery   = 500 * time.Millisecond
	reclaimRest    = 4
	maxReclaimRest = 10 * time.Second
	// A keyspace gets an early snapshot if that saves minSaving bytes and 1/savingShare of its size.
	minSaving   = 1 << 20
	savingShare = 4
	// A snapshot is awaited for snapshotPatience, and a second for each slowestSnapshot bytes. No further one is begun in a round
	// that has lasted for snapshotPatience. So a stuck machine, or snapshots that find no room, hold up nothing else for long.
	snapshotPatience = 2 * time.Second
	slowestSnapshot  = 8 << 20
)

// roomKeeper is implemented by the Config.EtcdFiles of package server/keyspaces, which knows what keyspaces need of the disks.
type roomKeeper interface {
	AdmitKeyspace(ctx context.Context) error
	AdmitReplica(size int64) error
	ShortOfRoom() (sizes map[GroupID]int64)
}

// fullNodes is steward.Config.Full.
func (h *Host) fullNodes() []NodeID {
	if keeper, ok := h.cfg.EtcdFiles.(interface{ FullNodes() []NodeID }); ok {
		return keeper.FullNodes()
	}
	return nil
}

// admitKeyspace is steward.Config.AdmitKeyspace.
func (h *Host) admitKeyspace(ctx context.Context) error {
	if keeper, ok := h.cfg.EtcdFiles.(roomKeeper); ok {
		return keeper.AdmitKeyspace(ctx)
	}
	return nil
}

// admitSnapshot is snapshotstream.Config.Admit. The snapshot of a keyspace is of use only if its file can be built from it.
func (h *Host) admitSnapshot(s snapshotstream.Header) error {
	if keeper, ok := h.cfg.EtcdFiles.(roomKeeper); ok && h.cfg.isKeyspace(h.placed(s.Group).Kind) {
		return keeper.AdmitReplica(s.FileSize())
	}
	return nil
}

// reclaimRoom gives back what the node can spare while a disk is short of room. Otherwise dead entries and outdated snapshots go
// only as later writes push them out, and those writes are the ones that are refused.
func (h *Host) reclaimRoom(ctx context.Context) {
	for rest := reclaimEvery; pause.For(ctx, rest) == nil; {
		began := time.Now()
		var sizes map[GroupID]int64
		if keeper, ok := h.cfg.EtcdFiles.(roomKeeper); ok {
			sizes = keeper.ShortOfRoom()
		}
		free, err := diskspace.Free(h.logPath())
		if short := sizes != nil || err == nil && free < shortBytes; short && h.starts.Err() == nil {
			h.dropDead(ctx)
			h.shrinkKeyspaces(ctx, sizes)
		}
		rest = min(max(reclaimEvery, reclaimRest*time.Since(began)), maxReclaimRest)
	}
}

// dropDead removes dead entries, and the older snapshots from which the log no longer leads on.
func (h *Host) dropDead(ctx context.Context) {
	for _, id := range h.snapshots.Groups() {
		if s, held := h.store.State(id); held && s.Err == nil {
			h.snapshots.Trim(id, s.First-1)
		}
	}
	for more := true; more && ctx.Err() == nil; {
		more = h.store.Reclaim()
	}
}

// shrinkKeyspaces replaces the snapshot and log of each keyspace for which they are much larger than its present size, as after
// a compaction. It does one at a time, because room is kept for one.
func (h *Host) shrinkKeyspaces(ctx context.Context, sizes map[GroupID]int64) {
	began := time.Now()
	for id, size := range sizes { // in random order, so that none is always last
		if ctx.Err() != nil || time.Since(began) > snapshotPatience {
			return
		}
		file, fileBytes, _ := h.shelf.Newest(id)
		saving := fileBytes + h.store.LiveBytes(id)
		// A reference takes no room, but replaces a file only if something has been applied since.
		if s, _ := h.engine.GroupStatus(id); !h.engine.WouldRefer(id, size) || s.Applied <= file.Index {
			saving -= size
		}
		if saving < max(minSaving, size/savingShare) {
			continue
		}
		patient, cancel := context.WithTimeout(ctx, snapshotPatience+time.Duration(size/slowestSnapshot)*time.Second)
		_, _ = h.engine.MakeAnySnapshot(patient, id) // the engine logs a failure
		cancel()
		h.engine.DropTail(id)
	}
}
