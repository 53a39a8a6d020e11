package contents

import (
	"context"
	"errors"
	"io"
	"slices"

	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
	"flotilla/snapshotstream"
)

// ErrSnapshotLost says that the records of uploads show a later snapshot than the bucket contains.
var ErrSnapshotLost = errors.New("its last snapshot is missing from the backup")

// uploads is what the bucket records of the objects that it once had. Without that record, a folder
// that lost its newest objects looks like an intact, older backup. Each audit carries the record of
// a lost object over into the inventory that it writes (see RememberLost).
//
// The records must be read before the objects are listed. Otherwise an object that was uploaded in
// between would seem lost.
type uploads struct {
	// Recorded is the union of the inventory's readable parts. It need not be sealed or current.
	// Each of its entries once existed, and the retention keeps the end of every history.
	Recorded *Inventory
	// Marks are the stored watermarks, raised to the ends in Recorded. For a snapshot, a stored one
	// records the index in its header, which is usually above the index in its key.
	Marks Watermarks
	// MarkKeys are the objects with watermarks. UnreadMarks says why they could not be read. A
	// restore continues without them, since the data matters more than this part of the record.
	MarkKeys    []string
	UnreadMarks error
}

// ReadUploads reads the watermarks and the inventory.
func (r *Reader) ReadUploads(ctx context.Context) (u uploads, err error) {
	u.Marks, u.MarkKeys, u.UnreadMarks = ReadWatermarks(ctx, r.Bucket, r.TimelineID)
	if u.UnreadMarks != nil {
		u.Marks = Watermarks{}
	}
	u.Recorded, err = r.ReadInventory(ctx)
	if err != nil && !errors.Is(err, ErrInventoryUnusable) {
		return uploads{}, err
	}
	for id := range u.Recorded.Entries {
		u.Marks.Add(records.Watermark{Group: id.Group, To: u.Recorded.End(id)})
	}
	r.recordedEnds = u.Marks
	return u, nil
}

// hasSameObjects reports whether both records were read from the same objects.
func (u uploads) hasSameObjects(other uploads) bool {
	return slices.Equal(u.MarkKeys, other.MarkKeys) && slices.Equal(u.Recorded.Replaces, other.Recorded.Replaces)
}

// End returns the highest log index that v records of a history, or 0.
func (v *Inventory) End(id records.HistoryID) (end wire.Index) {
	for _, e := range v.Entries[id] {
		end = max(end, e.To)
	}
	return end
}

// lastChange returns the time of the latest changes that v records of any keyspace, or 0.
func (v *Inventory) lastChange() (last int64) {
	for _, entries := range v.Entries {
		for _, e := range entries {
			if e.Kind == records.KindChanges {
				last = max(last, e.Last)
			}
		}
	}
	return last
}

func (v *Inventory) hasCatalog() bool {
	return len(v.Entries[records.HistoryID{Group: wire.MetadataGroup}]) > 0
}

// newestSnapshot returns the newest snapshot that v lists of a group, or the zero piece.
func (v *Inventory) newestSnapshot(timeline wire.ClusterID, id wire.GroupID) Piece {
	history := History{v.Pieces(timeline, records.HistoryID{Group: id})}
	return LastPiece(history.OfKind(records.KindSnapshot))
}

// LastPiece returns the last of the pieces, or the zero piece.
func LastPiece(pieces []Piece) Piece {
	if len(pieces) == 0 {
		return Piece{}
	}
	return pieces[len(pieces)-1]
}

// withLost returns the snapshots of a group, which are oldest first, followed by an unusable piece
// if the records prove that a later one is lost. If it needs the header of the newest snapshot and
// cannot read it, that snapshot itself is unusable in the result.
func (a *Account) withLost(ctx context.Context, id wire.GroupID, snapshots []Piece) []Piece {
	snapshots = slices.Clone(snapshots)
	newest := LastPiece(snapshots)
	if recorded := a.Recorded.newestSnapshot(a.Reader.TimelineID, id); recorded.To > newest.To {
		return append(snapshots, a.Reader.lostSnapshot(recorded.Extent))
	}

	// An unchanged catalog may be saved again under a lower key (see catalogIndex), which raises
	// the watermark above the catalog that stays. So there the inventory decides, if it can.
	mark := a.Marks[id]
	if mark.To <= newest.To || (id == wire.MetadataGroup && a.Recorded.hasCatalog()) {
		return snapshots
	}
	if len(snapshots) > 0 {
		index, err := a.Reader.snapshotIndex(ctx, newest)
		if err != nil || index >= mark.To {
			snapshots[len(snapshots)-1].Unusable = err
			return snapshots
		}
	}
	// A watermark does not record the snapshot's time, so use the time of the last successful
	// audit.
	at := max(newest.Last, mark.Seen)
	lost := records.Extent{Kind: records.KindSnapshot, Group: id, To: mark.To, First: at, Last: at}
	return append(snapshots, a.Reader.lostSnapshot(lost))
}

// lostSnapshot returns the piece for a lost snapshot. Its error names the folder, because a
// watermark does not give the key.
func (r *Reader) lostSnapshot(e records.Extent) Piece {
	cause := &ObjectError{records.SnapshotsFolder(r.TimelineID, e.Group), ErrSnapshotLost}
	return Piece{Extent: e, Unusable: &PieceError{error: cause}}
}

// snapshotIndex returns the index in a snapshot's header.
func (r *Reader) snapshotIndex(ctx context.Context, p Piece) (index wire.Index, _ error) {
	if p.IsDiff() {
		c, err := r.ReadCatalog(ctx, p)
		return c.State.Index, err
	}
	err := r.ReadPieces(ctx, []Piece{p}, func(_ records.Extent, content io.Reader) error {
		d, err := snapshotstream.NewDecoder(content)
		if err != nil {
			return err
		}
		index = d.Header().Index
		return ErrStopReading
	})
	return index, err
}

// ListedEnd holds the highest log index and the latest time of the data of a history.
type ListedEnd struct {
	To   wire.Index
	Last int64
}

// IsZero reports whether there is no data. To alone does not tell: a base may be at index 0.
func (end ListedEnd) IsZero() bool { return end == ListedEnd{} }

// End returns where the history's data ends. Markers do not count.
func (history *History) End() (end ListedEnd) {
	for _, p := range history.Pieces {
		if p.Kind != records.KindEnded && p.Kind != records.KindBegan {
			end = ListedEnd{max(end.To, p.To), max(end.Last, p.Last)}
		}
	}
	return end
}
