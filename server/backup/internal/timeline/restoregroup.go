package timeline

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"filippo.io/age"

	"flotilla/internal/admin/ops"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/host/recovery"
	"flotilla/internal/host/steward"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
	"flotilla/server/internal/kvgroup"
)

// RestoreGroup replaces a group of kv that lost its quorum by a new group, which starts from the
// last snapshot in the backup. It refuses if a surviving replica is at least as up to date as that
// snapshot, or if the group changed since the restore was planned. Nodes hold no private key, so
// for an encrypted backup q must carry the key of that snapshot.
func (h *RecoveryHandler) RestoreGroup(ctx context.Context, q ops.SavedGroup) (successor wire.GroupID, err error) {
	id := q.Group
	refusal := func(why any) error {
		return &wire.Error{Code: wire.CodeConflict, Group: id, Detail: fmt.Sprint(why)}
	}
	if err := inside.CatchUp(ctx, h.Host, catalogsync.ModeOf(ctx)); err != nil {
		return 0, err
	}

	view := h.Host.View()
	g, _ := view.FindGroup(id)
	// A group with a name is a keyspace.
	if id == wire.MetadataGroup || g.Name != "" || g.Deleted {
		return 0, refusal("it is not a group of kv that has lost its quorum")
	}
	lost, err := recovery.GuardRestore(ctx, h.Host, id, q.For)
	if err != nil {
		return 0, err
	}

	// Compare the backup with the members that can still be reached.
	compared, copies, err := h.comparer.compare(ctx, q.From, []survivors{{group: id, nodes: h.ReachedMembers(&g)}})
	if err != nil || !copies[id].Ahead {
		return 0, refusal(cmp.Or(err, errors.New("the backup is not ahead of the surviving replicas")))
	}

	target, err := h.Open(compared.settings)
	if err != nil {
		return 0, refusal(err)
	}
	defer target.Close()

	// Read from the timeline that contains the copy.
	timeline, _ := records.ParseID(copies[id].Timeline)
	r := contents.NewReader(target.Bucket, timeline)
	if len(q.FileKey) > 0 {
		r.Identities = []age.Identity{age.NewInjectedFileKeyIdentity(q.FileKey)}
	}

	var newest contents.Piece
	err = r.Consult(ctx, contents.AboutGroups, func(a *contents.Account) error {
		// A snapshot that ends before the compared copy may be older than the survivors.
		a.Marks.Add(records.Watermark{Group: id, To: copies[id].Index})
		snapshots := a.SnapshotsOf(ctx, id)
		if len(snapshots) == 0 {
			return contents.ErrSnapshotLost
		}
		// Change nothing until the whole object is known to be intact.
		newest = contents.LastPiece(snapshots)
		return r.ReadPieces(ctx, []contents.Piece{newest}, contents.Discard)
	})
	if errors.Is(err, contents.ErrKey) {
		return 0, refusal("the backup is encrypted, so the command must be able to read it with --identity FILE")
	} else if err != nil {
		return 0, refusal(err)
	}

	confirm := func(ctx context.Context) error {
		if err := lost.Check(ctx); err != nil {
			return err
		}
		return recovery.KeepReplaced(ctx, h.Host, id)
	}
	// If a replica cannot be set aside, refuse before there is a successor.
	if err := confirm(ctx); err != nil {
		return 0, err
	}
	var restoreErr error
	err = r.ReadPieces(ctx, []contents.Piece{newest}, func(_ records.Extent, content io.Reader) error {
		successor, restoreErr = inside.Admin(h.Host).SucceedGroup(ctx, id, steward.Succession{
			State: content,
			Prepare: func(ctx context.Context, id wire.GroupID) error {
				return kvgroup.Begin(ctx, h.Host, id)
			},
			Confirm: confirm,
		})
		return context.Canceled // Skip the checksum: the import verified its input.
	})
	if successor == 0 && restoreErr == nil {
		return 0, refusal(err)
	}
	return successor, restoreErr
}
