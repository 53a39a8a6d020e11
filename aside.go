package flotilla

import (
	"context"
	"time"

	"flotilla/internal/admin/ops"
)

// Aside is a folder or file in the data directory that the node keeps until it is discarded:
//   - a folder below "aside", with the files that the node had before it joined as an empty one, or
//     that a recovery has passed over, or with the damaged directory of a DiskMachine;
//   - the state of a replica that has differed from a majority, or the report on it;
//   - a keyspace's file that belongs to another cluster or group;
//   - the copy of a state that a Durable machine had before the node wrote to it.
type Aside struct {
	Node NodeID
	// Path is relative to the node's data directory, as in "aside/1".
	Path string
	// Kind is "folder", "diverged", "foreign" or "found".
	Kind string
	// Reason says why a folder was made: "superseded", "no_catalog", "requested", "recovery",
	// "stray" or "damaged". It is empty if that is not known.
	Reason string
	// Bytes is the disk space that it takes.
	Bytes int64
	// Stamp is the time of its last change, in Unix nanoseconds. A path may be used again after a
	// discard, so a discard names the Stamp too.
	Stamp int64
	// Groups are the groups whose data it contains, those with the worst Standing first.
	Groups []AsideGroup
	// Problem says why Groups may be incomplete.
	Problem string
}

// Time returns when a was last changed, which is normally when it was set aside.
func (a Aside) Time() time.Time { return ops.Aside{Stamp: a.Stamp}.Time() }

// AsideGroup describes one group's data in an Aside. Its Standing says what has become of the group
// in the cluster: "unknown", "no_replica", "replaced", "unchecked", "deleted" or "continued". None
// of these proves that the cluster has every write of the Aside.
type AsideGroup struct {
	ID GroupID
	// Keyspace is the name under which a save stores the group. It is empty for other groups.
	Keyspace string
	Standing string
}

// ListAside returns what this node has set aside, sorted by path. It asks no peer.
//
// The first call after a folder has appeared reads that folder's log. If ctx ends before that,
// ListAside returns what it knows, and the folder has a Problem. With an error, the list may be
// incomplete.
func (h *Host) ListAside(ctx context.Context) ([]Aside, error) {
	items, err := h.impl().ListAside(ctx)
	var list []Aside
	for _, item := range items {
		a := Aside{
			Node:    item.Node,
			Path:    item.Path,
			Kind:    item.Kind,
			Reason:  item.Reason,
			Bytes:   item.Bytes,
			Stamp:   item.Stamp,
			Problem: item.Problem,
		}
		for _, g := range item.Groups {
			a.Groups = append(a.Groups, AsideGroup{ID: g.ID, Keyspace: g.Keyspace, Standing: string(g.Status)})
		}
		list = append(list, a)
	}
	return list, err
}

// SaveAside copies the Aside with that Path to target, which must not exist. The copy appears only
// when it is whole and durable.
//
// The copy of a folder is a data directory, whose groups salvage.Save rebuilds with the program's
// own machines. Pass View as its Config.Catalog, in case the folder has no catalog.
func (h *Host) SaveAside(ctx context.Context, path, target string) error {
	return h.impl().SaveAside(ctx, path, target)
}

// DiscardAside removes an Aside that ListAside has returned, for good. It may be the last copy of
// acknowledged writes. DiscardAside refuses with CodeConflict if the Aside is gone, has changed
// since it was listed, or is being saved.
func (h *Host) DiscardAside(ctx context.Context, a Aside) error {
	return h.impl().DiscardAside(ctx, ops.Aside{Node: a.Node, Path: a.Path, Stamp: a.Stamp})
}
