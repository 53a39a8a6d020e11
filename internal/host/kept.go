package host

import (
	"context"
	"fmt"

	"flotilla/internal/admin/ops"
	"flotilla/internal/host/replica/kept"
	"flotilla/raft/wire"
)

// ListAside returns what this node has set aside, sorted by path.
func (h *Host) ListAside(ctx context.Context) ([]ops.Aside, error) { return h.kept.Items(ctx) }

// SaveAside copies the Aside with that Path to target, which must not exist.
func (h *Host) SaveAside(ctx context.Context, path, target string) error {
	contents, err := kept.Copy(ctx, h.kept, ops.AsideRequest{Path: path}, target, nil)
	if err == nil && contents.Problem != "" {
		return fmt.Errorf("%s has only a part of %s: %s", target, path, contents.Problem)
	}
	return err
}

// DiscardAside removes an Aside that ListAside has returned, for good.
func (h *Host) DiscardAside(ctx context.Context, a ops.Aside) error {
	if a.Node != h.NodeID() {
		return &Error{Code: wire.CodeConflict, Detail: fmt.Sprintf("%s was not listed by node %d", a.Path, h.NodeID())}
	}
	_, err := loggedKeeper{h.kept, h}.Discard(ctx, ops.AsideRequest{Path: a.Path, Stamp: a.Stamp})
	return err
}

// openKept sets up h.kept, and lets the peers reach it.
func (h *Host) openKept(context.Context) error {
	h.kept = kept.New(kept.Config{Dir: h.cfg.Dir, Keyspaces: h.cfg.Keyspaces != nil, View: h.View})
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
