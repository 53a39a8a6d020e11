package keyspaces

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math"
	"time"

	"flotilla"
	"flotilla/internal/cluster/catalogsync"
	"flotilla/internal/format/level"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/recovery/revisions"
	"flotilla/mvcc/etcdfile"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/state"
	"flotilla/server/internal/dryrun"
)

// sealTimeout bounds the commit that seals a copy for its successor (see CopyAgain).
const sealTimeout = 30 * time.Second

// ImportLinked makes a keyspace that follows a source, from a snapshot of that source. Such a
// keyspace is called a copy. Its link, which names the source and says how far following has come,
// is part of its first state. Without a snapshot the keyspace is empty, and in the state
// linkwire.Copying until CopyAgain replaces it.
func (n *Node) ImportLinked(
	ctx context.Context,
	name string,
	snapshot io.Reader,
	quota int64,
	source linkwire.Source,
	clusterID uint64,
) (flotilla.Imported, error) {
	if err := source.Check(); err != nil {
		return flotilla.Imported{}, &flotilla.Error{Code: flotilla.CodeBadRequest, Detail: err.Error()}
	}
	if err := n.host.Admin().RequireLevel(ctx, level.Numbered, "following a source"); err != nil {
		return flotilla.Imported{}, err
	}
	link := linkwire.Link{Source: source, State: linkwire.Following, ClusterID: clusterID}
	produce := n.withLimitNotes(n.etcdSnapshotProducer(n.tenants.scheduler.Share(), snapshot, quota))
	if snapshot == nil {
		link.State, produce = linkwire.Copying, emptyState(quota)
	}
	return n.create(ctx, name, false, withLink(produce, link, 0))
}

func emptyState(quota int64) producer {
	return func(_ context.Context, w io.Writer) (etcdfile.Summary, error) {
		return etcdfile.Summary{}, state.NewWriter(w, state.Head{
			Revision:  1,
			Compacted: -1,
			Quota:     quota,
		}).Close()
	}
}

// withLink adds a link to the state that produce writes, and refuses a state whose revision is
// below minRevision.
func withLink(produce producer, link linkwire.Link, minRevision int64) producer {
	return edited(produce, func(h *state.Head) error {
		if h.Revision < minRevision {
			return &flotilla.Error{Code: flotilla.CodeConflict, Detail: fmt.Sprintf(
				"the source's snapshot has revision %d, and the copy has %d already: the source may have been restored",
				h.Revision,
				minRevision,
			)}
		}
		link.AuthRevision, link.Since = max(h.Auth.Revision, 1), time.Now().UnixMilli()
		h.Link = string(link.Append(nil))
		return nil
	})
}

// CopyAgain replaces keyspace g, which follows a source and has not begun to switch, by a new group
// (its successor) that is made from a snapshot of the source.
//
// A switch makes g take over the writes from its source. The name moves to the successor in group
// 0, while a switch is committed in g. If both happened, the writes after the switch would be lost.
// So just before the name moves, g is sealed through its own log, which bars a switch. It is
// unsealed only after group 0 has deleted the successor.
func (n *Node) CopyAgain(
	ctx context.Context,
	g flotilla.GroupID,
	snapshot io.Reader,
	clusterID uint64,
) (flotilla.Imported, error) {
	return n.CopyAgainIf(ctx, g, snapshot, clusterID, nil)
}

// CopyAgainIf is CopyAgain, but lets check read the new group before that gets the name. If check
// fails, g stays and the new group is deleted. check may be nil.
func (n *Node) CopyAgainIf(ctx context.Context, g flotilla.GroupID, snapshot io.Reader, clusterID uint64,
	check func(successor *flotilla.Group, s mvccwire.Summary) error,
) (flotilla.Imported, error) {
	summary, err := dryrun.Summary(ctx, n.host.Group(g))
	if err != nil {
		return flotilla.Imported{}, err
	}
	setClusterID := func(link *linkwire.Link) { link.ClusterID = clusterID }
	return n.replaceCopy(ctx, g, snapshot, summary.Revision, setClusterID, check, true)
}

// CopyAnew is CopyAgain for a source that need not continue the history of g. The snapshot must
// have reached the revision minRevision. edit adjusts the link of the new group. Without a snapshot
// the new group is empty, and waits for its first copy.
//
// With a snapshot, g may have writes that the source has lost. So CopyAnew does not retire g, which
// would let it expire.
func (n *Node) CopyAnew(
	ctx context.Context,
	g flotilla.GroupID,
	snapshot io.Reader,
	minRevision int64,
	edit func(*linkwire.Link),
) (flotilla.Imported, error) {
	return n.replaceCopy(ctx, g, snapshot, minRevision, edit, nil, snapshot == nil)
}

// replaceCopy implements CopyAgainIf and CopyAnew. If expires is set, it retires g after the
// replacement, so that g is deleted after a while. It does not if check is given and the source's
// revision has made a jump like that of a recovery or a restore, because g may then have writes
// that the source has lost.
func (n *Node) replaceCopy(
	ctx context.Context,
	g flotilla.GroupID,
	snapshot io.Reader,
	minRevision int64,
	edit func(*linkwire.Link),
	check func(*flotilla.Group, mvccwire.Summary) error,
	expires bool,
) (flotilla.Imported, error) {
	old, _, err := n.ReadLink(ctx, g)
	if err != nil {
		return flotilla.Imported{}, err
	} else if !old.Follows() || old.State == linkwire.Switching {
		return flotilla.Imported{}, mvccwire.ErrLinkChanged
	}

	summary, err := dryrun.Summary(ctx, n.host.Group(g))
	if err != nil {
		return flotilla.Imported{}, err
	}

	// kept returns the part of a link that the successor inherits.
	kept := func(link linkwire.Link) linkwire.Link {
		next := linkwire.Link{
			Source:    link.Source,
			State:     linkwire.Following,
			ClusterID: link.ClusterID,
			Unlifted:  link.Unlifted,
		}
		// CauseInherited says that the keyspace came with a restored cluster. The successor keeps
		// that cause, unless it replaces a diverged copy, which takes an operator's request.
		if link.Cause == linkwire.CauseInherited && link.State != linkwire.Diverged {
			next.Cause = link.Cause
		}
		return next
	}
	// seal runs just before the name moves. It fails if the inherited part of the link has changed.
	seal := func(ctx context.Context, successor flotilla.GroupID) error {
		if check != nil {
			s, err := dryrun.Summary(ctx, n.host.Group(successor))
			if err == nil {
				err = check(n.host.Group(successor), s)
				expires = expires && !revisions.Skipped(summary.Revision, s.Compacted)
			}
			if err != nil {
				return err
			}
		}

		// A long check may have used up the time of ctx.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), sealTimeout)
		defer cancel()
		now, _, err := n.ChangeLink(ctx, g, 0, linkwire.Change{Step: linkwire.Seal, Successor: uint64(successor)})
		if err == nil && !bytes.Equal(kept(now).Append(nil), kept(old).Append(nil)) {
			return mvccwire.ErrLinkChanged
		}
		return err
	}
	name, share := n.nameOf(g), n.Tenant(g).Share
	next := kept(old)
	produce := n.withLimitNotes(n.etcdSnapshotProducer(share, snapshot, summary.Quota))
	edit(&next)
	if snapshot == nil {
		next.State, produce = linkwire.Copying, emptyState(summary.Quota)
	}

	install := func(ctx context.Context, r io.Reader) (imported flotilla.Imported, err error) {
		imported.Group, err = n.host.Admin().SucceedKeyspace(ctx, name, g, r, seal)
		if err == nil {
			n.retireCopy(g, old.State, expires)
		}
		return imported, err
	}
	return n.createWith(ctx, name, share, withLink(produce, next, minRevision), install)
}

// retireCopy lets a copy that a newer one has replaced expire, if expires says so. It is not
// deleted immediately, because it may have the only trace of keys that the source has lost. But the
// empty keyspace from before the first copy is deleted as soon as the nodes know of its successor.
func (n *Node) retireCopy(g flotilla.GroupID, was linkwire.State, expires bool) {
	notified, cancel := context.WithTimeout(n.ctx, swapTimeout)
	defer cancel()
	if expires || was == linkwire.Copying {
		n.retire(notified, g)
	}
	// Wait until the connected nodes have the catalog with the successor.
	catalogsync.Unconfirmed(notified, n.host, n.host.View())
	if was != linkwire.Copying {
		return
	}
	ctx, cancel := context.WithTimeout(n.ctx, swapTimeout)
	defer cancel()
	if err := n.host.Admin().DiscardKeyspace(ctx, g); err != nil {
		n.log.Warn("cannot delete a copy that a newer one has replaced", "group", g, "error", err)
	}
}

// unseal discards the successor for which the local replica is sealed, if there is one, and lifts
// the seal. It fails if the successor has already taken the name.
func (n *Node) unseal(ctx context.Context, g flotilla.GroupID) error {
	link, _ := n.LocalLink(g)
	if link.Successor == 0 {
		return nil
	}
	if err := n.host.Admin().DiscardKeyspace(ctx, flotilla.GroupID(link.Successor)); err != nil {
		return err
	} else if !n.hasItsName(ctx, g) {
		return mvccwire.ErrLinkChanged
	}
	_, _, err := n.ChangeLink(ctx, g, 0, linkwire.Change{Step: linkwire.Unseal, Successor: link.Successor})
	return err
}

// UsersOf returns the replay commands that give keyspace g the users and roles in a snapshot of its
// source. revision is the Auth revision (etcd's count of changes to users and roles) that the
// source had before the snapshot, or 0. It is used if the snapshot has no users and no roles, and
// so no Auth revision of its own.
func (n *Node) UsersOf(
	ctx context.Context,
	g flotilla.GroupID,
	snapshot io.Reader,
	revision uint64,
) (commands [][]byte, err error) {
	return n.ReadSnapshot(ctx, g, snapshot, revision, func(state.Head, state.Record) error {
		return io.EOF
	})
}

// ReadSnapshot is UsersOf, and also passes the snapshot's records to use, by rising revision, until
// that returns an error. io.EOF only ends the reading. A record is valid during the call. The whole
// snapshot has arrived and is verified before the first one.
func (n *Node) ReadSnapshot(ctx context.Context, g flotilla.GroupID, snapshot io.Reader, revision uint64,
	use func(state.Head, state.Record) error,
) (users [][]byte, err error) {
	// The temporary file is as large as that of an import, so it takes an import's slot.
	if err := n.tempFiles.imports.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer n.tempFiles.imports.Release(1)

	produce := n.etcdSnapshotProducer(n.Tenant(g).Share, snapshot, math.MaxInt64)
	err = scanState(ctx, produce, func(saved *state.Reader) error {
		var listed, roles [][]byte
		err := saved.Visit(state.Visitor{
			User: func(u state.User) error {
				listed = append(listed, u.Append(nil))
				return nil
			},
			Role: func(r state.Role) error {
				roles = append(roles, r.Append(nil))
				return nil
			},
			Record: func(r state.Record) error { return use(saved.Head(), r) },
		})
		if err != nil && err != io.EOF {
			return err
		}

		auth := saved.Head().Auth
		if auth.Revision != 0 {
			revision = auth.Revision
		}
		users = linkwire.Users(revision, auth.Enabled, listed, roles)
		return nil
	})
	return users, fileError(err)
}
