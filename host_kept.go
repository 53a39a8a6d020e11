package flotilla

import (
	"context"
	"fmt"

	"flotilla/internal/admin/ops"
	"flotilla/internal/host/replica/kept"
)

// Aside is a folder or file in the data directory that the node keeps until it is discarded:
//   - a folder below "aside", with the files that the node had before it joined as an empty one, or
//     that a recovery has passed over;
//   - the state of a replica that has differed from a majority, or the report on it;
//   - a keyspace's file that belongs to another cluster or group;
//   - the copy of a state that a Durable machine had before the node wrote to it.
//
// docs/reference/set-aside.md describes its fields.
type Aside = ops.Aside

// AsideGroup describes one group's data in an Aside. Its Standing says what has become of the group
// in the cluster: "unknown", "no_replica", "replaced", "unchecked", "deleted" or "continued". None
// of these proves that the cluster has every write of the Aside.
type AsideGroup = ops.AsideGroup

// ListAside returns what this node has set aside, sorted by path. It asks no peer.
//
// The first call after a folder has appeared reads that folder's log. If ctx ends before that,
// ListAside returns what it knows, and the folder has a Problem. With an error, the list may be
// incomplete.
func (h *Host) ListAside(ctx context.Context) ([]Aside, error) { return h.kept.Items(ctx) }

// SaveAside copies the Aside with that Path to target, which must not exist. The copy appears only
// when it is whole and durable.
//
// The copy of a folder is a data directory, whose groups salvage.Save rebuilds with the program's
// own machines. Pass View as its Config.Catalog, in case the folder has no catalog.
func (h *Host) SaveAside(ctx context.Context, path, target string) error {
	contents, err := kept.Copy(ctx, h.kept, ops.AsideRequest{Path: path}, target, nil)
	if err == nil && contents.Problem != "" {
		return fmt.Errorf("%s has only a part of %s: %s", target, path, contents.Problem)
	}
	return err
}

// DiscardAside removes an Aside that ListAside has returned, for good. It may be the last copy of
// acknowledged writes. DiscardAside refuses with CodeConflict if the Aside is gone, has changed
// since it was listed, or is being saved.
func (h *Host) DiscardAside(ctx context.Context, a Aside) error {
	if a.Node != h.NodeID() {
		return &Error{Code: CodeConflict, Detail: fmt.Sprintf("%s was not listed by node %d", a.Path, h.NodeID())}
	}
	_, err := loggedKeeper{h.kept, h}.Discard(ctx, ops.AsideRequest{Path: a.Path, Stamp: a.Stamp})
	return err
}

// openKept sets up h.kept, and lets the peers reach it.
func (h *Host) openKept(context.Context) error {
	h.kept = kept.New(kept.Config{Dir: h.cfg.Dir, Keyspaces: h.cfg.Keyspaces, View: h.View})
	kept.Serve(h, loggedKeeper{h.kept, h})
	return nil
}

func (h *Host) closeKept(context.Context) error {
	h.kept.Close()
	return nil
}

// loggedKeeper notes each discard in the log of the node whose files it removes. The audit log has
// it only at the node that the client has asked.
type loggedKeeper struct {
	*kept.Keeper
	host *Host
}

// Discard implements kept.Nodes.
func (k loggedKeeper) Discard(ctx context.Context, q ops.AsideRequest) (ops.None, error) {
	none, err := k.Keeper.Discard(ctx, q)
	if err == nil {
		k.host.log.Info("data that was set aside is discarded", "path", q.Path)
	}
	return none, err
}
