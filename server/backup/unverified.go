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

// maxClockSkew exceeds the difference between the clocks of any two nodes. A command that is that
// much later than its piece is a different command, whenever the node started.
const maxClockSkew = time.Hour

// unverifiedPiece is the last piece of a group in the folder, which has yet to be checked against
// the log. It has the time at which the node started or resumed, in Unix milliseconds. Positions
// are stored only now and then, so after a crash of all nodes it is usual that none remembers
// that piece.
type unverifiedPiece struct {
	Last      extent
	StartedAt int64
}

// verifyPieces checks the unverified pieces against the local replicas. It drops those that match,
// and describes the first fork that it finds.
func (s *Shipper) verifyPieces(ctx context.Context, t *target, unverified []unverifiedPiece) (fork string) {
	ctx, cancel := context.WithTimeout(ctx, shipInterval)
	defer cancel()
	confirmed := sync.OnceValue(func() bool { return s.confirmCatalog(ctx) })
	for _, d := range unverified {
		e := d.Last
		if isForeign(s.host.View(), e) {
			// the local catalog may only have been behind
			if confirmed() && isForeign(s.host.View(), e) {
				return fmt.Sprintf("its %s is not that of the catalog", e.subject())
			}
			continue
		}

		at, known, _ := s.tracker.position(e.Group)
		switch r, here := s.host.Replica(e.Group); {
		case known && at.Index >= e.To || isDeleted(s.host.View(), e.Group):
		case !here || r.Err != nil:
			continue
		case s.isBefore(e):
			if s.leads(e.Group) && s.hasAllCommitted(ctx, e) && s.leads(e.Group) && s.isBefore(e) {
				return fmt.Sprintf("its %s was further at %s than it is now", e.subject(), formatTime(e.Last))
			}
			continue
		case e.Name == "":
		case s.wasOverwritten(d) || known && s.hasFewerCommands(e, at):
			return fmt.Sprintf("its %s had other commands at %s", e.subject(), formatTime(e.Last))
		case (!known || s.hasCompacted(at)) && t.settings.Series == s.firstSeries:
			s.resume(t, e)
		}
		s.forkDetector.mu.Lock()
		delete(s.forkDetector.unverified, e.Group)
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
	_, err := s.host.Admin().Settings(ctx)
	return err == nil
}

// hasCompacted reports whether the local log begins after a position. That happens if a later one
// was not stored before a crash.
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
	if e.Name == "" { // no query suits every machine, but an export is linearizable too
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
	_ = g.Wait(soon, e.To) // the replica's status may follow the read
	return ctx.Err() == nil
}

// firstWrite ends an export as soon as it begins.
type firstWrite struct{ written bool }

// Write implements io.Writer.
func (w *firstWrite) Write([]byte) (int, error) {
	w.written = true
	return 0, io.ErrClosedPipe
}

// wasOverwritten reports whether the log reaches the end of a piece from before the node started
// with commands that were proposed afterwards.
func (s *Shipper) wasOverwritten(d unverifiedPiece) bool {
	const lookBack = 16 // the last entries may be those of elections
	for index := d.Last.To; index > 0 && index+lookBack > d.Last.To; index-- {
		if commands, _, _ := s.host.Group(d.Last.Group).Commands(index-1, index, 1); len(commands) > 0 {
			proposedAt, _ := mvccwire.ReadTime(commands[0].Data)
			return d.Last.Last < d.StartedAt && proposedAt >= min(d.StartedAt, d.Last.Last+maxClockSkew.Milliseconds())
		}
	}
	return false
}

// hasFewerCommands reports whether the log has too few commands between a position and the end of a
// piece, and none as late as that. The entries of elections have then taken the places of the
// lost ones.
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

// resume has a keyspace whose last position all nodes have lost continue from its last piece, so
// that a crash leaves no gap. If it had no position at all, it gets a base too, because the keys
// may have changed.
func (s *Shipper) resume(t *target, e extent) {
	r, _ := s.host.Replica(e.Group)
	g, _ := s.host.View().FindGroup(e.Group)
	commands, last, err := s.host.Group(e.Group).Commands(e.To, r.Commit, maxPackBytes)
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

// allTimed reports whether each command has its leader's time. Those from while there was no backup
// have none, and would count from too late.
func allTimed(commands []flotilla.Command) bool {
	return !slices.ContainsFunc(commands, func(c flotilla.Command) bool {
		_, found := mvccwire.ReadTime(c.Data)
		return !found
	})
}
