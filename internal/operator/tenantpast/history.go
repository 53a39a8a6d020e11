package tenantpast

import (
	"cmp"
	"context"
	"time"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/server/backup"
)

// History reads the history that q selects, and fills in q's name and groups. shipped is the result
// of AwaitShipping. The history must be closed.
func (r *Reader) History(ctx context.Context, q *backup.KeyQuery, shipped Shipping) (_ *backup.KeyHistory, err error) {
	q.Name, q.Only = r.Name, r.Group
	q.Groups, err = r.groups(ctx)
	if err != nil {
		return nil, err
	}
	q.TakenOver = r.takenOver
	h, err := r.Backup.KeyHistory(ctx, *q)
	if err != nil || h.MayMissWrites {
		return h, err
	}
	// Damage after q.Until must not fail the read, but it may hide a takeover.
	isTakenOver, err := r.isTakenOver(ctx, h.Group, h.Latest, shipped)
	h.MayMissWrites = isTakenOver || err != nil
	return h, nil
}

// HistoryEnd says how the end of a history compares with the end of its period.
type HistoryEnd struct {
	// Reach is the time up to which the history extends.
	Reach time.Time
	// IsEarly says that the period continues after Reach, and may contain later changes.
	IsEarly bool
	// IsUnconfirmed says that the period ends with the backup, because no cluster can tell what has
	// happened since.
	IsUnconfirmed bool
}

// EndOf judges the end of h. until is zero if the period ends now. shipped is what the cluster said
// before h was read.
func (r *Reader) EndOf(ctx context.Context, h *backup.KeyHistory, until time.Time, shipped Shipping) (end HistoryEnd, err error) {
	end.Reach = h.Complete
	if h.Latest && r.IsOwn {
		end.Reach, err = shipped.complete(h.Group, h.Revision, end.Reach)
	} else if h.Latest && shipped.isAllIn(h.Group, h.Revision) && shipped.at.After(end.Reach) {
		end.Reach = shipped.at
	}
	until = until.Truncate(time.Millisecond)
	if limit := cmp.Or(until, time.Now()); end.Reach.After(limit) {
		end.Reach = limit
	}

	switch {
	case !h.Latest || (!until.IsZero() && !end.Reach.Before(until)):
		// The list reaches until, or h.Missing says why not.
	case !r.IsPresentTimeline:
		end.IsEarly, end.IsUnconfirmed = !until.IsZero(), until.IsZero()
	case h.Group == r.Live.Group:
		// The revision shows what no time could: that a busy keyspace was listed up to the moment
		// at which the command began.
		end.IsEarly = !shipped.isAllIn(h.Group, h.Revision)
	case r.Group == 0 && r.Live.Group != 0:
		end.IsEarly = true // The keyspace was restored, and its first base is not uploaded yet.
	default:
		// The keyspace has lost its name, so its history has ended. Its last writes may still wait
		// for their upload, but then the cluster keeps it.
		if kept, isKept := r.Cluster.Running(ctx, r.Name)[h.Group]; isKept {
			end.IsEarly = mayHaveMore(kept, h.Revision)
		} else if err == nil {
			var unsaved []catalog.Group
			unsaved, err = r.Cluster.UnsavedDeletions(ctx, r.Backup, h.Group)
			end.IsEarly = len(unsaved) > 0
		}
	}
	return end, err
}

// mayHaveMore reports whether a keyspace may have changes after a revision.
func mayHaveMore(k protocol.KeyspaceStatus, revision int64) bool {
	if k.Measured {
		return k.Revision > revision
	}
	return k.Backup != nil && (k.Backup.Error != "" || k.Backup.Revision > revision)
}
