package backup

import (
	"context"
	"errors"
	"io"
	"slices"

	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

var errSnapshotLost = errors.New("its last snapshot is missing from the backup")

// uploads is what the bucket records of the snapshots that it once had. Without that record, a
// folder that has lost its newest snapshot looks like an intact, older backup. withLost puts such a
// snapshot back into a listing, as a piece that cannot be read, so every reader treats it as a
// damaged one.
//
// Both fields must be read before the snapshots are listed. Otherwise a snapshot that was uploaded
// in between would seem lost.
type uploads struct {
	// inventory need not be complete or current. Each of its entries has existed, and the retention
	// keeps the snapshot whose key has the highest index.
	inventory inventory
	// marks have the index in a snapshot's header, which is usually above that in its key.
	marks watermarks
}

// readUploads reads the inventory, and returns it with marks. An unusable one proves nothing.
func (r *Reader) readUploads(ctx context.Context, marks watermarks) (uploads, error) {
	v, err := r.readInventory(ctx)
	if errors.Is(err, errInventoryUnusable) {
		return uploads{marks: marks}, nil
	} else if err != nil {
		return uploads{}, err
	}
	return uploads{*v, marks}, nil
}

// readCatalogUploads is readUploads for a caller that has no watermarks, and asks only about the
// catalog. Like a restore, it goes on without watermarks that cannot be read.
func (r *Reader) readCatalogUploads(ctx context.Context) (uploads, error) {
	u, err := r.readUploads(ctx, nil)
	if err == nil && !u.inventory.hasCatalog() {
		u.marks, _, _ = readWatermarks(ctx, r.bucket, r.lifeID)
	}
	return u, err
}

func (v *inventory) hasCatalog() bool {
	return len(v.entries[historyID{Group: wire.MetadataGroup}]) > 0
}

// newestSnapshot returns the newest snapshot that v lists of a group, or the zero piece.
func (v *inventory) newestSnapshot(life wire.ClusterID, id wire.GroupID) piece {
	history := keyspaceHistory{v.pieces(life, historyID{Group: id})}
	return lastPiece(history.ofKind(kindSnapshot))
}

// lastPiece returns the last of the pieces, or the zero piece.
func lastPiece(pieces []piece) piece {
	if len(pieces) == 0 {
		return piece{}
	}
	return pieces[len(pieces)-1]
}

// withLost returns the snapshots of a group, which are oldest first, followed by an unusable piece
// if u proves that a later one is lost. If it needs the header of the newest snapshot and cannot
// read it, that snapshot itself is unusable in the result.
func (r *Reader) withLost(ctx context.Context, u uploads, id wire.GroupID, snapshots []piece) []piece {
	snapshots = slices.Clone(snapshots)
	newest := lastPiece(snapshots)
	if recorded := u.inventory.newestSnapshot(r.lifeID, id); recorded.To > newest.To {
		return append(snapshots, r.lostSnapshot(recorded.extent))
	}

	// An unchanged catalog may be saved again under a lower key (see catalogIndex), which raises
	// the watermark above the catalog that stays. So there the inventory decides, if it can.
	mark := u.marks[id]
	if mark.To <= newest.To || (id == wire.MetadataGroup && u.inventory.hasCatalog()) {
		return snapshots
	}
	if len(snapshots) > 0 {
		index, err := r.snapshotIndex(ctx, newest)
		if err != nil || index >= mark.To {
			snapshots[len(snapshots)-1].unusable = err
			return snapshots
		}
	}
	// A watermark lacks the snapshot's time, so that of the last successful audit stands for it.
	at := max(newest.Last, mark.Seen)
	lost := extent{Kind: kindSnapshot, Group: id, To: mark.To, First: at, Last: at}
	return append(snapshots, r.lostSnapshot(lost))
}

// lostSnapshot returns the piece for a lost snapshot. Its error names the folder, because a
// watermark does not give the key.
func (r *Reader) lostSnapshot(e extent) piece {
	cause := &ObjectError{snapshotsFolder(r.lifeID, e.Group), errSnapshotLost}
	return piece{extent: e, unusable: &pieceError{error: cause}}
}

// snapshotIndex returns the index in a snapshot's header.
func (r *Reader) snapshotIndex(ctx context.Context, p piece) (index wire.Index, _ error) {
	err := r.readPieces(ctx, []piece{p}, func(_ extent, content io.Reader) error {
		d, err := snapshotstream.NewDecoder(content)
		if err != nil {
			return err
		}
		index = d.Header().Index
		return errStopReading
	})
	return index, err
}

// eachWithLostCatalog is eachSnapshotHistory for the newest state of all groups. It visits the
// catalog last, and includes one that is lost.
func (r *Reader) eachWithLostCatalog(ctx context.Context, u uploads, visit func(*keyspaceHistory) error) error {
	var catalogs []piece
	err := r.eachSnapshotHistory(ctx, groupsFolder(r.lifeID), newestState, func(history *keyspaceHistory) error {
		if history.id().Group != wire.MetadataGroup {
			return visit(history)
		}
		catalogs = history.ofKind(kindSnapshot)
		return nil
	})
	if err != nil {
		return err
	}
	catalogs = r.withLost(ctx, u, wire.MetadataGroup, catalogs)
	if len(catalogs) == 0 {
		return nil
	}
	return visit(&keyspaceHistory{catalogs})
}

// newestUploaded is newestSnapshot for a caller that accepts no older snapshot for a lost one.
func (r *Reader) newestUploaded(ctx context.Context, u uploads, id wire.GroupID) (_ piece, found bool, _ error) {
	newest, found, err := r.newestSnapshot(ctx, id)
	if err != nil || !found {
		return piece{}, false, err
	}
	return lastPiece(r.withLost(ctx, u, id, []piece{newest})), true, nil
}
