package backup

import (
	"context"
	"errors"
	"io"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
	"flotilla/snapshotstream"
)

var errSnapshotLost = errors.New("its last snapshot is missing from the backup")

// uploads is what the bucket records of the objects that it once had. Without that record, a folder
// that has lost its newest objects looks like an intact, older backup. Each audit carries the
// record of a lost object over into the inventory that it writes (see rememberLost).
//
// The records must be read before the objects are listed. Otherwise an object that was uploaded in
// between would seem lost.
type uploads struct {
	// recorded is the union of the inventory's readable parts. It need not be sealed or current.
	// Each of its entries has existed, and the retention keeps the end of every history.
	recorded *inventory
	// marks are the stored watermarks, raised to the ends that recorded has. For a snapshot, a
	// stored one has the index in its header, which is usually above that in its key.
	marks watermarks
	// markKeys are the objects with watermarks. unreadMarks says why they could not be read. A
	// restore goes on without them, since the data matters more than this part of the record.
	markKeys    []string
	unreadMarks error
}

func (r *Reader) readUploads(ctx context.Context) (u uploads, err error) {
	u.marks, u.markKeys, u.unreadMarks = readWatermarks(ctx, r.bucket, r.timelineID)
	if u.unreadMarks != nil {
		u.marks = watermarks{}
	}
	u.recorded, err = r.readInventory(ctx)
	if err != nil && !errors.Is(err, errInventoryUnusable) {
		return uploads{}, err
	}
	for id := range u.recorded.entries {
		u.marks.add(records.Watermark{Group: id.Group, To: u.recorded.end(id)})
	}
	r.recordedEnds = u.marks
	return u, nil
}

// hasSameObjects reports whether both records were read from the same objects.
func (u uploads) hasSameObjects(other uploads) bool {
	return slices.Equal(u.markKeys, other.markKeys) && slices.Equal(u.recorded.replaces, other.recorded.replaces)
}

// end returns the highest log index that v has of a history, or 0.
func (v *inventory) end(id records.HistoryID) (end wire.Index) {
	for _, e := range v.entries[id] {
		end = max(end, e.To)
	}
	return end
}

// lastChange returns the time of the latest changes that v has of any keyspace, or 0.
func (v *inventory) lastChange() (last int64) {
	for _, entries := range v.entries {
		for _, e := range entries {
			if e.Kind == records.KindChanges {
				last = max(last, e.Last)
			}
		}
	}
	return last
}

func (v *inventory) hasCatalog() bool {
	return len(v.entries[records.HistoryID{Group: wire.MetadataGroup}]) > 0
}

// newestSnapshot returns the newest snapshot that v lists of a group, or the zero piece.
func (v *inventory) newestSnapshot(timeline wire.ClusterID, id wire.GroupID) piece {
	history := History{v.pieces(timeline, records.HistoryID{Group: id})}
	return lastPiece(history.ofKind(records.KindSnapshot))
}

// lastPiece returns the last of the pieces, or the zero piece.
func lastPiece(pieces []piece) piece {
	if len(pieces) == 0 {
		return piece{}
	}
	return pieces[len(pieces)-1]
}

// withLost returns the snapshots of a group, which are oldest first, followed by an unusable piece
// if the records prove that a later one is lost. If it needs the header of the newest snapshot and
// cannot read it, that snapshot itself is unusable in the result.
func (a *account) withLost(ctx context.Context, id wire.GroupID, snapshots []piece) []piece {
	snapshots = slices.Clone(snapshots)
	newest := lastPiece(snapshots)
	if recorded := a.recorded.newestSnapshot(a.timelineID, id); recorded.To > newest.To {
		return append(snapshots, a.lostSnapshot(recorded.Extent))
	}

	// An unchanged catalog may be saved again under a lower key (see catalogIndex), which raises
	// the watermark above the catalog that stays. So there the inventory decides, if it can.
	mark := a.marks[id]
	if mark.To <= newest.To || (id == wire.MetadataGroup && a.recorded.hasCatalog()) {
		return snapshots
	}
	if len(snapshots) > 0 {
		index, err := a.snapshotIndex(ctx, newest)
		if err != nil || index >= mark.To {
			snapshots[len(snapshots)-1].unusable = err
			return snapshots
		}
	}
	// A watermark lacks the snapshot's time, so that of the last successful audit stands for it.
	at := max(newest.Last, mark.Seen)
	lost := records.Extent{Kind: records.KindSnapshot, Group: id, To: mark.To, First: at, Last: at}
	return append(snapshots, a.lostSnapshot(lost))
}

// lostSnapshot returns the piece for a lost snapshot. Its error names the folder, because a
// watermark does not give the key.
func (r *Reader) lostSnapshot(e records.Extent) piece {
	cause := &ObjectError{records.SnapshotsFolder(r.timelineID, e.Group), errSnapshotLost}
	return piece{Extent: e, unusable: &pieceError{error: cause}}
}

// snapshotIndex returns the index in a snapshot's header.
func (r *Reader) snapshotIndex(ctx context.Context, p piece) (index wire.Index, _ error) {
	if p.isDiff() {
		c, err := r.readCatalog(ctx, p)
		return c.state.Index, err
	}
	err := r.readPieces(ctx, []piece{p}, func(_ records.Extent, content io.Reader) error {
		d, err := snapshotstream.NewDecoder(content)
		if err != nil {
			return err
		}
		index = d.Header().Index
		return errStopReading
	})
	return index, err
}

// listedEnd has the highest log index and the latest time of the data of a history.
type listedEnd struct {
	To   wire.Index
	Last int64
}

// isZero reports whether there is no data. To alone does not tell: a base may be at index 0.
func (end listedEnd) isZero() bool { return end == listedEnd{} }

func (history *History) end() (end listedEnd) {
	for _, p := range history.pieces {
		if p.Kind != records.KindEnded && p.Kind != records.KindBegan {
			end = listedEnd{max(end.To, p.To), max(end.Last, p.Last)}
		}
	}
	return end
}

// rememberLost adds to next, the inventory that an audit has made from its listing, the objects of
// recorded that lie beyond the end of that listing. The new inventory would otherwise erase the
// only proof of their loss. The proof ends when a later upload replaces the objects, or they
// expire.
func (run *auditRun) rememberLost(ctx context.Context, r *Reader, next, recorded *inventory) error {
	expiry := r.newExpiryCheck(run.view)
	for id := range recorded.entries {
		end, isListed := run.ends[id]
		history := &History{recorded.pieces(r.timelineID, id)}
		if end.isZero() {
			if expired, err := expiry.hasExpired(ctx, history); err != nil {
				return err
			} else if expired {
				continue
			}
		}
		// The retention marks only what it finds, and without a marker the proof would never
		// expire.
		if !isListed && isDeleted(run.view, id.Group) && len(history.ofKind(records.KindEnded)) == 0 {
			ended := records.Extent{
				Kind:  records.KindEnded,
				Group: id.Group,
				Name:  id.Name,
				First: run.began,
				Last:  run.began,
			}
			history.pieces = append(history.pieces, piece{Extent: ended})
		}

		lost := slices.DeleteFunc(history.pieces, func(p piece) bool {
			// A catalog may be saved again under a lower index (see catalogIndex).
			isSavedAgain := p.Kind == records.KindSnapshot && p.Last <= end.Last
			return !end.isZero() && (p.To <= end.To || isSavedAgain)
		})
		next.add(lost...)
		run.stored[id.Group] = run.stored[id.Group] || len(lost) > 0
	}
	return nil
}

// dropPurged removes from next the deleted keyspaces that were purged after the audit had listed
// them, since the next audit would take them for lost. A purge has removed them from recorded.
func (run *auditRun) dropPurged(ctx context.Context, r *Reader, view *catalog.View, next, recorded *inventory) error {
	for id := range next.entries {
		if id.Name == "" || recorded.entries[id] != nil || !isDeleted(view, id.Group) {
			continue
		}
		left, err := r.listPieces(ctx, []string{id.Folder(r.timelineID)})
		if err != nil {
			return err
		}
		if len(left) == 0 {
			delete(next.entries, id)
			delete(run.stored, id.Group)
		}
	}
	return nil
}
