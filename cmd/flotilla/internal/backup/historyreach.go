package backup

import (
	"cmp"
	"fmt"
	"time"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/server/backup"
)

// This file decides whether a history has all changes of the period that was asked for.

// historyEnd says how the end of a history compares with the end of its period.
type historyEnd struct {
	// reach is the time up to which the list goes.
	reach time.Time
	// isEarly says that the period goes on after reach, and may have changes there.
	isEarly bool
	// isUnconfirmed says that the period ends with the backup, because no cluster can tell what has
	// happened since.
	isUnconfirmed bool
}

// endOf judges the end of h. until is zero if the period ends now. shipped is what the cluster said
// before h was read.
func (x *past) endOf(h *backup.KeyHistory, until time.Time, shipped shipping) (end historyEnd, err error) {
	end.reach = h.Complete
	if h.Latest && x.isOwn {
		end.reach, err = shipped.complete(h.Group, h.Revision, end.reach)
	} else if h.Latest && shipped.isAllIn(h.Group, h.Revision) && shipped.at.After(end.reach) {
		end.reach = shipped.at
	}
	until = until.Truncate(time.Millisecond)
	if limit := cmp.Or(until, time.Now()); end.reach.After(limit) {
		end.reach = limit
	}

	switch {
	case !h.Latest || (!until.IsZero() && !end.reach.Before(until)):
		// The list reaches --until, or h.Missing says why not.
	case !x.isPresentTimeline:
		end.isEarly, end.isUnconfirmed = !until.IsZero(), until.IsZero()
	case h.Group == x.live.Group:
		// The revision shows what no time could: that a busy keyspace was listed up to the moment
		// at which the command began.
		end.isEarly = !shipped.isAllIn(h.Group, h.Revision)
	case x.group == 0 && x.live.Group != 0:
		end.isEarly = true // The backup has no base yet of the keyspace that a restore has made.
	default:
		// The keyspace has lost its name, so its history has ended. Its last writes may still wait
		// for their upload, but then the cluster keeps it.
		if kept, isKept := runningKeyspaces(x.Connection, x.name)[h.Group]; isKept {
			end.isEarly = mayHaveMore(kept, h.Revision)
		} else if err == nil {
			var unsaved []catalog.Group
			unsaved, err = clusterOf(x.Connection).UnsavedDeletions(x.BaseCtx, x.reader, h.Group)
			end.isEarly = len(unsaved) > 0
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

// checkComplete returns the error with which "backup history" ends after it has printed h, or nil
// if no change of the period can be missing.
func (x *past) checkComplete(h *backup.KeyHistory, end historyEnd) error {
	incomplete := func(reason error, hint string) error {
		return exit.Named(exit.Precondition, "incomplete", fmt.Errorf("the history is incomplete: %w", reason), hint)
	}
	switch {
	case h.Missing != nil:
		return incomplete(h.Missing, "choose --since and --until on one side of that; "+
			"another site or a former location of the backup may have the rest, which --from reads")
	case h.MayMissWrites:
		return incomplete(
			fmt.Errorf("%s may have had further writes in this period, at another site or lost in a recovery", x.name),
			"if another site took the writes, read its backup with --from; before a recovery, give an earlier --until")
	case end.isEarly:
		return incomplete(
			fmt.Errorf("the backup is known to have the changes of %s only up to %s", x.name, formatTime(end.reach)),
			"--until "+formatTime(end.reach)+" asks for no more; "+
				"if the keyspace runs, 'flotilla status' says why its backup is behind")
	}
	return nil
}
