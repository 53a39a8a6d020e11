package keyspaces

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/internal/dryrun"
)

// CompactNow carries out `flotilla keyspace compact`: it discards the history before a revision, or
// before the current one if that is 0. A keyspace that is compacted that far already is left as it
// is. It is exported for package server.
func (n *Node) CompactNow(ctx context.Context, g *flotilla.Group, revision int64) (ops.Compaction, error) {
	if !n.hasHost.Load() {
		return ops.Compaction{}, &flotilla.Error{Code: flotilla.CodeNoLeader, Detail: "the node is starting"}
	}
	before, err := dryrun.Summary(ctx, g)
	if err != nil {
		return ops.Compaction{}, err
	}

	revision = cmp.Or(revision, before.Revision)
	if revision > before.Revision {
		return ops.Compaction{}, &flotilla.Error{
			Code: flotilla.CodeBadRequest,
			Detail: fmt.Sprintf("revision %d is in the future: the keyspace is at revision %d",
				revision, before.Revision),
		}
	}

	after := before
	if revision > before.Compacted {
		if err := n.proposeCompaction(ctx, g, revision); err != nil {
			return ops.Compaction{}, err
		}
		after, err = dryrun.Summary(ctx, g)
		if err != nil {
			return ops.Compaction{}, err
		}
	}

	return ops.Compaction{
		Compacted:  after.Compacted,
		FreedBytes: max(before.Size-after.Size, 0),
		SizeBytes:  after.Size,
		QuotaBytes: after.Quota,
		NoSpace:    after.NoSpace,
	}, nil
}

// proposeCompaction has g discard its history before revision. It reports a refusal by the keyspace
// as an error with CodeConflict.
func (n *Node) proposeCompaction(ctx context.Context, g *flotilla.Group, revision int64) error {
	request := mvccwire.AppendInt(nil, etcdfield.CompactionRequestRevision, revision)
	result, err := n.Propose(ctx, g, mvccwire.Request(mvccwire.OpCompact, request))
	if err == nil {
		_, err = mvccwire.ReadAnswer(result.Value)
	}
	// ErrCompacted is no failure: a client may have compacted in the meantime.
	if err == nil || errors.Is(err, mvccwire.ErrCompacted) {
		return nil
	}
	if errors.Is(err, mvccwire.ErrFollowing) {
		return &flotilla.Error{
			Code:   flotilla.CodeConflict,
			Group:  g.ID(),
			Detail: "it repeats the compactions of the source that it follows: compact there",
		}
	}
	if refusal, refused := errors.AsType[mvccwire.Refusal](err); refused {
		return &flotilla.Error{Code: flotilla.CodeConflict, Group: g.ID(), Detail: refusal.Error()}
	}
	return err
}
