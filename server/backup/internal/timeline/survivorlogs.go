package timeline

import (
	"context"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"flotilla"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
)

// This file decides whether a replica that survived the loss of its quorum contains every write in
// the backup (internal/host/recovery/DESIGN.md#comparing-with-the-backup). If no survivor does, a
// recovery from the survivors would lose writes.
//
// Indexes alone cannot tell. Everything in the backup was committed, but a log that reaches the
// same index may hold other entries, because a deposed leader keeps entries that no other node
// received. Conversely, a log whose commit index is lower usually does hold the writes, because a
// replica forgets its commit index in a crash. So the commands themselves are compared (see
// lastcommand.go).

// entriesService asks a node to describe one entry in the log of each of several groups.
var entriesService = peerrpc.NewService(
	"backup.entries", peerrpc.Record[logEntries](&local.Codec), peerrpc.Record[logEntries](&local.Codec),
)

// logEntries is the request and the reply of entriesService. A reply omits the groups that the node
// does not host.
type logEntries struct{ Of []logEntry }

// logEntry describes the entry at Index in a group's log, and the end of that log. A request sets
// only Group and Index.
type logEntry struct {
	Group flotilla.GroupID
	Index flotilla.Index

	Commit, Last flotilla.Index
	LastTerm     flotilla.Term
	// Hash is the records.ParentHash of the entry's last command, and Time is the time in that
	// command. Both are zero for an empty entry. They are also zero if the entry is known to be
	// committed, in which case they are not needed.
	Hash [16]byte
	Time int64
}

// command returns the entry's command, for a comparison with a stored command of storedTerm.
//
// The record does not carry the entry's term, and nodes of 0.10 would reject a longer record. But
// the term of the log's last entry is usually as good:
//   - If it is below storedTerm, so is the entry's term.
//   - If it equals storedTerm, the log is a prefix of the log of that term's leader, whose entry at
//     Index is of that term.
//   - If it is above storedTerm, it says nothing, unless the entry is the last one.
func (e logEntry) command(storedTerm flotilla.Term) loggedCommand {
	id := records.CommandID{Index: e.Index, Time: e.Time}
	if e.LastTerm <= storedTerm || e.Last == e.Index {
		id.Term = e.LastTerm
	}
	return loggedCommand{hash: e.Hash, id: id}
}

// logService describes entries of the local Raft logs to other nodes.
type logService struct{ *local.Node }

// serveEntries answers entriesService from this node's logs.
func (s *logService) serveEntries(_ context.Context, _ flotilla.NodeID, q logEntries) (reply logEntries, _ error) {
	for _, e := range q.Of {
		r, here := s.Host.Replica(e.Group)
		g := s.Host.Group(e.Group)
		var err error
		e.Last, e.LastTerm, err = g.LogEnd()
		if err != nil || !here {
			continue
		}

		e.Commit = max(r.Commit, r.Applied)
		if e.Commit < e.Index && e.Index <= e.Last {
			// An entry that cannot be read keeps a zero hash, which matches nothing.
			_ = g.ReadLogTail(e.Index-1, func(batch []flotilla.Command) error {
				for _, c := range batch {
					if c.Index == e.Index {
						command := describeCommand(c)
						e.Hash, e.Time = command.hash, command.id.Time
					}
				}
				return contents.ErrStopReading
			})
		}
		reply.Of = append(reply.Of, e)
	}
	return reply, nil
}

// backupEnd is the end of one group's history in the backup, to be checked against the group's
// surviving replicas. Unless a survivor's log contains that end, the backup is ahead of the
// survivors.
type backupEnd struct {
	survivors
	reader *contents.Reader
	// last is the group's last piece in the backup, if there is one. shippedUpTo is the index up to
	// which the group was uploaded. It is beyond the end of last if objects are missing.
	last        contents.Piece
	shippedUpTo flotilla.Index

	// logs holds the survivors' answers. held is the result: one of the logs contains all writes.
	logs []logEntry
	held bool
}

// findInSurvivorLogs sets the field held of each of the ends. It asks each node about up to
// progress.PerGossip groups in one call.
func (cr *Comparer) findInSurvivorLogs(ctx context.Context, ends []*backupEnd) error {
	asked := map[flotilla.NodeID][]logEntry{}
	byGroup := map[flotilla.GroupID]*backupEnd{}
	for _, c := range ends {
		byGroup[c.group] = c
		for _, node := range c.nodes {
			asked[node] = append(asked[node], logEntry{Group: c.group, Index: c.last.To})
		}
	}

	for node, entries := range asked {
		for some := range slices.Chunk(entries, progress.PerGossip) {
			logs, err := cr.describeLogs(ctx, node, some)
			if err != nil {
				return err
			}
			for _, e := range logs {
				if c := byGroup[e.Group]; c != nil {
					c.logs = append(c.logs, e)
				}
			}
		}
	}

	var checking errgroup.Group
	checking.SetLimit(contents.FetchesAtOnce)
	for _, c := range ends {
		checking.Go(func() error {
			return guard.Catch(func() error {
				c.held = slices.ContainsFunc(c.logs, func(e logEntry) bool {
					return c.isHeldBy(ctx, e)
				})
				return ctx.Err()
			})
		})
	}
	return checking.Wait()
}

// describeLogs asks a node to describe the given entries of its logs.
func (cr *Comparer) describeLogs(ctx context.Context, node flotilla.NodeID, entries []logEntry) ([]logEntry, error) {
	reply, err := entriesService.Call(ctx, cr.Host, node, logEntries{entries})
	// CodeStaleEpoch means that group 0 just elected a leader, which raised the cluster's epoch.
	// Retry until this node catches up with that.
	for flotilla.CodeOf(err) == wire.CodeStaleEpoch && syncutil.Sleep(ctx, local.PollInterval) == nil {
		reply, err = entriesService.Call(ctx, cr.Host, node, logEntries{entries})
	}
	if err != nil {
		return nil, fmt.Errorf("ask node %d about its logs: %w", node, err)
	}
	return reply.Of, nil
}

// isHeldBy reports whether a log is known to contain every write that the backup stores of its
// group.
func (c *backupEnd) isHeldBy(ctx context.Context, log logEntry) bool {
	if log.Last < c.shippedUpTo {
		return false
	}
	// The index in a snapshot's name is from just before it was made, and may be too low. So
	// compare with the index and term in its header.
	//
	// Gap: a node cannot read the header of an encrypted snapshot, and then uses the index in its
	// name. A survivor that ends between the two indexes counts as holding the snapshot, although
	// it misses the commands that were applied while the snapshot began.
	if c.last.Kind == records.KindSnapshot {
		if state, read := c.reader.SnapshotState(ctx, c.last); read {
			return log.Last >= state.Index && log.LastTerm >= state.Term
		}
	}

	switch {
	case log.Commit >= c.last.To:
		// The survivor committed the backup's last index, and committed entries are the same
		// everywhere.
		return true
	case log.Hash == records.ParentHash{}:
		// The survivor's entry at that index is empty, or could not be read.
		return false
	case log.Commit+1 == c.last.To:
		// The backup's last entry and the survivor's entry at that index both hold commands, and
		// follow the same committed entry. A new term begins with an empty entry, so neither begins
		// a term, and both belong to the term of that committed entry. Entries with the same index
		// and term are the same.
		return true
	}

	stored := c.reader.CommandAtEnd(ctx, c.last)
	switch compareCommands(stored, log.command(stored.ID.Term)) {
	case matchSame:
		return true
	case matchDifferent:
		return false
	}

	// Only the times are left, as for a piece that a release before 0.8 encrypted. The time of a
	// base says when it was taken, and proves nothing about its last command.
	//
	// Gap: an encrypted piece also comes here if the survivor's log continues in a later term,
	// because logEntry does not carry the term of the entry. A survivor that holds a base's last
	// command then counts as behind. One whose other command at that index was proposed in the same
	// millisecond counts as holding it.
	return c.last.Kind == records.KindChanges && c.last.Last == log.Time
}
