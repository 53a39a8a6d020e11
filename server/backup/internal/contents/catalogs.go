package contents

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sort"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
	"flotilla/snapshotstream"
)

var (
	ErrNoCatalog   = fmt.Errorf("%w: the catalog is missing; restore single keyspaces into a new cluster", ErrNoMoment)
	errCatalogLost = errors.New("the last catalog before a deletion is missing from the backup")
)

// SavedCatalog is the cluster's catalog (the state of group 0), as read from a snapshot in the
// backup. It says which groups existed, with their names, access rules and settings.
type SavedCatalog struct {
	*catalog.View
	State snapshotstream.State
	// SavedAt is when the snapshot was taken, in Unix milliseconds.
	SavedAt int64
	// Previous is the index of the catalog that was saved before this one, or 0 if that is unknown.
	Previous wire.Index
	// Parts lists the objects in which it is stored, with those that it builds on.
	Parts []Piece
}

// DeletionMark returns a number that rises whenever a group is deleted, or a keyspace is set aside
// without a successor. For the backup both are deletions: no later catalog contains the keyspace
// under its name, or its policy. If two catalogs give the same mark, neither happened between them.
// It also rises when a replaced keyspace is kept for good, which only keeps more catalogs.
//
// The name of the catalog's snapshot contains the mark in the field Revision, so that a reader
// finds the deletions without reading every catalog. The name is chosen before the snapshot is
// made, so its mark may be too low. With the marks 4, 4, 6, the second snapshot may already reflect
// the deletion. A catalog that was saved below upgrade level 8 contains its deletionCount there.
func DeletionMark(v *catalog.View) int64 {
	// A deleted group counts twice, so that the mark rises again when one that is set aside goes.
	mark := 2 * deletionCount(v)
	for g := range v.Live() {
		if g.Until == catalog.Forever || g.Stage() == stage.Deleting {
			mark++
		}
	}
	return mark
}

// deletionCount returns how many groups were ever deleted in the catalog v.
func deletionCount(v *catalog.View) int64 {
	// The catalog forgets deleted groups whose ids are below the bound v.Spent, so those cannot be
	// counted one by one. Begin by counting every id below v.Spent as deleted. Then add the deleted
	// groups from v.Spent on, and take off the lower ids that are still in use, by a live group or
	// by an import. For example, if v.Spent is 10, groups 0 and 7 are live and group 12 is deleted,
	// the count is 10 + 1 - 2 = 9.
	//
	// The ids that a restore skipped do not count either, or the count would fall when a program
	// creates a group with one of them.
	n := int64(v.Spent) - int64(v.OpenIDs())
	for i := range v.Groups {
		if g := &v.Groups[i]; g.Deleted && g.ID >= v.Spent {
			n++
		} else if !g.Deleted && g.ID < v.Spent {
			n--
		}
	}
	for _, i := range v.Imports {
		if i.ID < v.Spent {
			n--
		}
	}
	return n
}

// ReadCatalog downloads and decodes the saved catalog p.
func (r *Reader) ReadCatalog(ctx context.Context, p Piece) (c SavedCatalog, err error) {
	file, err := r.ReadCatalogFile(ctx, p)
	if err != nil {
		return c, err
	}
	c.Previous, c.Parts = file.previous, file.parts
	d, err := snapshotstream.NewDecoder(bytes.NewReader(file.Content))
	if err == nil {
		c.State, c.SavedAt = d.Header().State, p.Last
		c.View, err = catalog.ReadState(c.State.Index, d)
	}
	return c, err
}

// CheckNoneLostBetween fails if a group was deleted between two catalogs that are neighbours in the
// bucket, and another was saved between them. Only that one contained the last trust and settings
// of the deleted keyspace. Without a deletion a gap proves nothing, because release 0.9 let such
// catalogs expire.
func (r *Reader) CheckNoneLostBetween(before, after SavedCatalog) error {
	if after.Previous <= before.State.Index || DeletionMark(before.View) == DeletionMark(after.View) {
		return nil
	}
	cause := fmt.Errorf("%w, so what was deleted comes back without its trust and settings; "+
		"that catalog was saved between %s and %s",
		errCatalogLost, FormatTime(before.SavedAt), FormatTime(after.SavedAt))
	return &PieceError{error: &ObjectError{records.SnapshotsFolder(r.TimelineID, wire.MetadataGroup), cause}}
}

// LastCatalog returns the newest usable catalog among the snapshots, and the errors of the newer
// snapshots that it had to skip.
func (r *Reader) LastCatalog(ctx context.Context, snapshots []Piece) (c SavedCatalog, faults []error, err error) {
	err = ErrNoCatalog
	for _, p := range slices.Backward(snapshots) {
		c, err = r.ReadCatalog(ctx, p)
		// Stop at a success, or at an error that an older snapshot would not avoid, such as a
		// wrong key.
		if !IsPieceError(err) || errors.Is(err, ErrKey) {
			break
		}
		faults = append(faults, err)
	}
	return c, faults, err
}

// CountSavedBy returns how many of the snapshots were saved by that time. The zero time stands for
// now.
func CountSavedBy(snapshots []Piece, at time.Time) int {
	return sort.Search(len(snapshots), func(i int) bool {
		return !at.IsZero() && snapshots[i].Last > at.UnixMilli()
	})
}

// MustBeStored reports whether the backup is incomplete without the group g of the catalog view.
// Other keyspaces that are set aside get uploaded too, but they go soon, or may have no replica.
func MustBeStored(view *catalog.View, g *catalog.Group) bool {
	return !g.Stage().IsSetAside() || (g.Stage() == stage.Kept && recordsTenures(view))
}

// IsPermanentKeyspace reports whether g is a keyspace whose name is not a temporary one.
func IsPermanentKeyspace(g *catalog.Group) bool { return g.Stage() == stage.Live }

// MayPrecedeDeletion reports whether catalogs[i] may be the last that contains some group.
func MayPrecedeDeletion(catalogs []Piece, i int) bool {
	// The mark in a key may be one catalog late (see DeletionMark), so only the catalog after the
	// next one shows that nothing was deleted.
	return i+2 >= len(catalogs) || catalogs[i].Revision != catalogs[i+2].Revision
}
