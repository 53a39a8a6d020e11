package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/mvcc/mvccwire"
)

// maxClockSkew exceeds the difference between the clocks of any two nodes. If a command in the log
// is that much later than the piece that ends at its index, it cannot be the piece's command.
const maxClockSkew = time.Hour

// unverifiedPiece is the last piece of a group in the backup's folder, which has yet to be checked
// against the Raft log. A piece is a stored part of the group's history. Its extent Last says that
// it ends at the log index To, with the keyspace at Revision, and at the time Last.Last. Its Name
// is empty if the group is no keyspace.
//
// If all disks of a cluster are reverted to an earlier state, the backup has commands that the
// cluster has lost. New commands would then take the same indexes, and the two histories have
// "forked" (see forkDetector).
//
// The nodes remember how far each group has been uploaded ("shipped"), which is its position. A
// piece beyond that position is suspicious, but does not prove a fork. Positions are stored only
// periodically, so it is usual after a crash of all nodes. The group's log decides: if it lacks the
// piece's commands, there is a fork.
type unverifiedPiece struct {
	Last extent
	// StartedAt is when the node started or resumed, in Unix milliseconds.
	StartedAt int64
}

// verifyPieces checks the unverified pieces against the local replicas. It drops those that match,
// and describes the first fork that it finds.
func (s *Shipper) verifyPieces(ctx context.Context, t *target, unverified []unverifiedPiece) (fork string) {
	ctx, cancel := context.WithTimeout(ctx, shipInterval)
	defer cancel()
	confirmed := sync.OnceValue(func() bool { return s.confirmCatalog(ctx) })
	for _, pending := range unverified {
		last := pending.Last
		if isForeign(s.host.View(), last) {
			// The piece contradicts the catalog. The local catalog may only have been behind, so
			// check again once it is confirmed to be up to date.
			if confirmed() && isForeign(s.host.View(), last) {
				return fmt.Sprintf("its %s is not that of the catalog", last.subject())
			}
			continue
		}

		at, known, _ := s.tracker.position(last.Group)
		// Each case has one of three results. One that returns has found a fork. One that continues
		// leaves the piece for a later try. The others accept the piece, and it is dropped below.
		switch r, here := s.host.Replica(last.Group); {
		case known && at.Index >= last.To || isDeleted(s.host.View(), last.Group):
			// A node remembers shipping the piece, or the group is gone.
		case !here || r.Err != nil:
			continue
		case s.isBefore(last):
			// The replica has not reached the piece's end, but it may only be lagging. That proves
			// a fork only if it leads and has all that was committed. hasAllCommitted takes time,
			// so the other two checks are repeated after it.
			if s.leads(last.Group) && s.hasAllCommitted(ctx, last) && s.leads(last.Group) && s.isBefore(last) {
				return fmt.Sprintf("its %s was further at %s than it is now", last.subject(), formatTime(last.Last))
			}
			continue
		case last.Name == "":
			// The group is no keyspace, so the backup has no commands of it to compare.
		case s.wasOverwritten(pending) || known && s.hasFewerCommands(last, at):
			return fmt.Sprintf("its %s had other commands at %s", last.subject(), formatTime(last.Last))
		case (!known || s.hasCompacted(at)) && t.settings.Series == s.firstSeries:
			// The piece matches, but the position is lost, or the log does not reach back to it.
			// Continue from the piece. Do not do so if the backup has been begun anew since this
			// node started, which gives it another Series.
			s.resume(t, last)
		}
		s.forkDetector.mu.Lock()
		delete(s.forkDetector.unverified, last.Group)
		s.forkDetector.mu.Unlock()
	}
	return ""
}

// confirmCatalog reports whether the local catalog has every change that was acknowledged before
// the call.
func (s *Shipper) confirmCatalog(ctx context.Context) bool {
	if !s.catalogHasLeader() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
	defer cancel()
	// The settings are of no interest, but reading them catches up with group 0.
	_, err := s.host.Admin().Settings(ctx)
	return err == nil
}

// hasCompacted reports whether the local log begins after a position. That happens if a later
// position was not stored before a crash.
func (s *Shipper) hasCompacted(at position) bool {
	_, _, err := s.host.Group(at.Group).Commands(at.Index, at.Index+1, 1)
	return errors.Is(err, flotilla.ErrCompacted)
}

// isBefore reports whether the local replica has not reached the end of a piece.
func (s *Shipper) isBefore(e extent) bool {
	r, _ := s.host.Replica(e.Group)
	if m := s.node.Store().Lookup(e.Group); m != nil {
		if _, revision := m.Latest(); revision < e.Revision {
			return true
		}
	}
	return r.Commit < e.To
}

// hasAllCommitted reports whether the local leader has applied all that its group had committed
// before the call.
func (s *Shipper) hasAllCommitted(ctx context.Context, e extent) bool {
	g := s.host.Group(e.Group)
	// No query suits every state machine, but an export is a linearizable read too.
	if e.Name == "" {
		var export firstWrite
		_, _ = g.Export(ctx, &export)
		if !export.written {
			return false
		}
	} else if _, err := g.Query(ctx, mvccwire.Request(mvccwire.OpSummary, nil)); err != nil {
		return false
	}
	soon, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_ = g.Wait(soon, e.To) // the replica's status may lag behind the read
	return ctx.Err() == nil
}

// firstWrite is a writer that ends an export as soon as it begins, and notes that it has begun.
type firstWrite struct{ written bool }

// Write implements io.Writer.
func (w *firstWrite) Write([]byte) (int, error) {
	w.written = true
	return 0, io.ErrClosedPipe
}

// wasOverwritten reports whether the log has other commands than a piece. It looks at the log's
// last command up to the piece's end, which should be the piece's last command. The piece must have
// been shipped before the node started. The command is then another one if it was proposed after
// that start, or more than maxClockSkew after the piece.
func (s *Shipper) wasOverwritten(pending unverifiedPiece) bool {
	const lookBack = 16 // The last entries may be the empty ones of elections.
	for index := pending.Last.To; index > 0 && index+lookBack > pending.Last.To; index-- {
		if commands, _, _ := s.host.Group(pending.Last.Group).Commands(index-1, index, 1); len(commands) > 0 {
			proposedAt, _ := mvccwire.ReadTime(commands[0].Data)
			pieceTime := pending.Last.Last
			tooLate := min(pending.StartedAt, pieceTime+maxClockSkew.Milliseconds())
			return pieceTime < pending.StartedAt && proposedAt >= tooLate
		}
	}
	return false
}

// hasFewerCommands detects a fork that wasOverwritten misses, in which the empty entries of
// elections have taken the places of the lost commands. It looks at the commands between the
// position at and the end of the piece e. Each of them can have raised the revision by one. It
// reports whether they are too few to explain the piece's revision, and are all older than the
// piece's end.
func (s *Shipper) hasFewerCommands(e extent, at position) bool {
	commands, last, err := s.host.Group(e.Group).Commands(at.Index, e.To, maxShareBytes)
	return err == nil &&
		last == e.To &&
		int64(len(commands)) < e.Revision-at.Revision &&
		!slices.ContainsFunc(commands, func(c flotilla.Command) bool {
			proposedAt, found := mvccwire.ReadTime(c.Data)
			return !found || proposedAt >= e.Last
		})
}

// resume sets a keyspace's position to its last piece after all nodes have lost that position, so
// that a crash leaves no gap. A keyspace that had no position at all also gets a new base, because
// the encryption keys may have changed.
func (s *Shipper) resume(t *target, e extent) {
	r, _ := s.host.Replica(e.Group)
	g, _ := s.host.View().FindGroup(e.Group)
	commands, last, err := s.host.Group(e.Group).Commands(e.To, r.Commit, maxPackBytes)
	// Resume only if the log has all commands since the piece, they fit in one upload, and the
	// keyspace has kept its name.
	if err == nil && last >= r.Commit && allTimed(commands) && g.Name == e.Name {
		s.tracker.merge(t.settings.Series, []position{{
			Group:    e.Group,
			Name:     e.Name,
			Index:    e.To,
			Revision: e.Revision,
			Shipped:  e.Last,
		}})
	}
}

// allTimed reports whether each command carries its leader's time. Commands from before the backup
// was configured carry none, and would be dated too late.
func allTimed(commands []flotilla.Command) bool {
	return !slices.ContainsFunc(commands, func(c flotilla.Command) bool {
		_, found := mvccwire.ReadTime(c.Data)
		return !found
	})
}
