package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"golang.org/x/sync/errgroup"

	"flotilla"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/replica/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/mvccwire"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// All that the backup has was committed. But a log that reaches as far need not have it: a deposed
// leader keeps the entries that nobody else has got. And a log that is not known to be committed
// that far usually has it, because a replica forgets its commit index in a crash. So the entries
// themselves are compared.

// entriesService describes one entry in each of some logs of a node.
var entriesService = peerrpc.NewService(
	"backup.entries", peerrpc.Record[logEntries](&codec), peerrpc.Record[logEntries](&codec),
)

// logEntries is the request and the reply of entriesService. A reply leaves out the groups without
// a replica.
type logEntries struct{ Of []logEntry }

// logEntry describes the entry Index of a group's log, and that log. A request has only these
// two fields.
type logEntry struct {
	Group flotilla.GroupID
	Index flotilla.Index

	Commit, Last flotilla.Index
	LastTerm     flotilla.Term
	// Hash and Time are those of the entry's last command, if it has one and is not known to be
	// committed.
	Hash [16]byte
	Time int64
}

func (s *Shipper) serveEntries(_ context.Context, _ flotilla.NodeID, q logEntries) (reply logEntries, _ error) {
	for _, e := range q.Of {
		r, here := s.host.Replica(e.Group)
		g := s.host.Group(e.Group)
		var err error
		e.Last, e.LastTerm, err = g.LogEnd()
		if err != nil || !here {
			continue
		}

		e.Commit = max(r.Commit, r.Applied)
		if e.Commit < e.Index && e.Index <= e.Last {
			// an entry that cannot be read matches nothing
			_ = g.ReadLogTail(e.Index-1, func(batch []flotilla.Command) error {
				for _, c := range batch {
					if c.Index == e.Index {
						e.Hash = parentHashOf(c)
						e.Time, _ = mvccwire.ReadTime(c.Data)
					}
				}
				return errStopReading
			})
		}
		reply.Of = append(reply.Of, e)
	}
	return reply, nil
}

// claim is the end of a group's history in the backup. The survivors must have it, or else the
// backup is ahead of them.
type claim struct {
	remains
	from *Reader
	// last is the last piece, if there is one. upTo is how far the group was shipped, which is
	// further if objects are missing.
	last piece
	upTo flotilla.Index

	logs []logEntry
	held bool
}

// checkClaims finds out which of the claims a survivor holds. It asks each node once.
func (s *Shipper) checkClaims(ctx context.Context, claims []*claim) error {
	asked := map[flotilla.NodeID][]logEntry{}
	byGroup := map[flotilla.GroupID]*claim{}
	for _, x := range claims {
		byGroup[x.group] = x
		for _, node := range x.nodes {
			asked[node] = append(asked[node], logEntry{Group: x.group, Index: x.last.To})
		}
	}

	for node, entries := range asked {
		for some := range slices.Chunk(entries, perGossip) {
			reply, err := entriesService.Call(ctx, s.host, node, logEntries{some})
			// group 0 has just got a leader
			for flotilla.CodeOf(err) == wire.CodeStaleEpoch && syncutil.Sleep(ctx, pollInterval) == nil {
				reply, err = entriesService.Call(ctx, s.host, node, logEntries{some})
			}
			if x := byGroup[some[0].Group]; err != nil && x.keptUpTo != 0 {
				reply.Of = []logEntry{{Group: x.group, Commit: x.keptUpTo, Last: x.keptUpTo, LastTerm: wire.MaxNumber}}
			} else if err != nil {
				return fmt.Errorf("node %d, which must run flotilla 0.5 or later, does not say what its logs have: %w",
					node, err)
			}
			for _, e := range reply.Of {
				if x := byGroup[e.Group]; x != nil {
					x.logs = append(x.logs, e)
				}
			}
		}
	}

	var checking errgroup.Group
	checking.SetLimit(fetchesAtOnce)
	for _, x := range claims {
		checking.Go(func() error {
			return guard.Catch(func() error {
				x.held = slices.ContainsFunc(x.logs, func(e logEntry) bool {
					return x.isHeldBy(ctx, e)
				})
				return ctx.Err()
			})
		})
	}
	return checking.Wait()
}

// isHeldBy reports whether a log is known to have every write that the backup has of its group.
func (x *claim) isHeldBy(ctx context.Context, log logEntry) bool {
	if log.Last < x.upTo {
		return false
	}
	if x.last.Kind == kindSnapshot { // its name has an index from just before it was made
		if state, read := x.from.snapshotState(ctx, x.last); read {
			return log.Last >= state.Index && log.LastTerm >= state.Term
		}
	}

	switch {
	case log.Commit >= x.last.To:
		return true
	case log.Hash == parentHash{}:
		return false
	case log.Commit+1 == x.last.To:
		// a term begins with an empty entry, so two commands that follow the same entry are
		// the same
		return true
	}

	if hash := x.from.hashAtEnd(ctx, x.last); hash != (parentHash{}) {
		return hash == log.Hash
	}
	// this much shows without the private key
	return x.last.Kind == kindChanges && x.last.Last == log.Time
}

// peek passes the beginning of a piece's content to use. Nothing checks it, because the checksum
// would need the whole piece.
func (r *Reader) peek(ctx context.Context, p piece, use func(io.Reader)) error {
	err := r.readPieces(ctx, []piece{p}, func(_ extent, content io.Reader) error {
		use(content)
		return context.Canceled
	})
	if errors.Is(err, context.Canceled) {
		return ctx.Err()
	}
	return err
}

// hashAtEnd returns the parent hash at the end of a piece, or zero if that cannot be read.
func (r *Reader) hashAtEnd(ctx context.Context, p piece) (hash parentHash) {
	switch {
	case p.packed != nil && p.packed.Encrypted:
	case p.Kind == kindBase:
		// the hash stays zero
		_ = r.peek(ctx, p, func(content io.Reader) { hash = parentHashIn(content) })
	case p.Kind == kindChanges:
		p.after = p.To - 1
		if last, err := r.lastParentHash(ctx, p, p.To-1, p.To); err == nil {
			hash = last
		}
	}
	return hash
}

// snapshotState returns the index and the term of a snapshot, and whether they can be read.
func (r *Reader) snapshotState(ctx context.Context, p piece) (state snapshotstream.State, read bool) {
	_ = r.peek(ctx, p, func(content io.Reader) { // read stays false
		if d, err := snapshotstream.NewDecoder(content); err == nil {
			state, read = d.Header().State, true
		}
	})
	return state, read
}
