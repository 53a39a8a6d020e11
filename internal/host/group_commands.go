package host

import (
	"errors"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// Commands reads committed commands from the log of this node's replica.
func (g *Group) Commands(after, through Index, maxBytes int) (commands []Command, last Index, err error) {
	var replica *multiraft.Watcher
	if g.inService() {
		replica, _ = g.host.engine.Watch(g.id)
	}
	s, _ := g.host.engine.GroupStatus(g.id)
	// If the replica is still in service now, s is its status and not that of a successor.
	if replica == nil || replica.Err() != nil {
		return nil, after, &Error{
			Code:   wire.CodeUnknownGroup,
			Group:  g.id,
			Detail: "no replica serves here",
		}
	}
	if after > s.Commit && g.isOfLostLog(after) {
		return nil, after, wire.ErrCompacted
	}
	through = min(through, s.Commit)
	if through <= after {
		return nil, after, nil
	}
	if through > replica.CommittedInLog() {
		return nil, after, wire.ErrCompacted // a snapshot is about to take the log's place
	}
	return g.readCommands(after, through, maxBytes)
}

// isOfLostLog reports whether index is so far beyond this replica's log that it must be from a
// longer log of the group, which a restore has lost.
func (g *Group) isOfLostLog(index Index) bool {
	// A log that a restore has made begins beyond leapt. Those of two restores are a million
	// entries apart for each second between their times, which is more than a replica lags.
	const leapt, maxLag = 1_000_000_000, 1_000_000
	log, _ := g.host.dir.Log.State(g.id)
	if log.Last == 0 || !g.keepsUp() || !g.host.View().MayPredateRestore(g.id) {
		return false
	}
	if log.First > leapt {
		return index > log.Last+maxLag
	}
	return index > log.Last
}

// LogEnd returns the index and the term of the last entry that this node's replica has stored,
// whether or not it is committed.
func (g *Group) LogEnd() (Index, Term, error) {
	log, _ := g.host.dir.Log.State(g.id)
	term, err := g.host.dir.Log.Term(g.id, log.Last)
	return log.Last, term, err
}

// LastCommand returns an index after which this node's replica has applied no command. Unlike the
// applied index, it does not rise at an election. It is exported for flotilla's own packages.
func (g *Group) LastCommand() Index {
	index, _ := g.host.engine.LastCommand(g.id)
	return index
}

// ReadLogTail calls visit with batches of all commands that this node's replica has stored beyond
// the index after.
func (g *Group) ReadLogTail(after Index, visit func([]Command) error) error {
	last, term, err := g.LogEnd()
	for err == nil && after < last {
		var batch []Command
		batch, after, err = g.readCommands(after, last, batchBytes)
		if len(batch) > 0 {
			err = visit(batch)
		}
	}
	if err != nil {
		return err
	}

	// If the last entry still has its term, neither it nor an earlier entry was overwritten.
	if now, err := g.host.dir.Log.Term(g.id, last); err != nil || now != term {
		return &Error{
			Code:   wire.CodeNotApplied,
			Group:  g.id,
			Detail: "the log has changed while it was read",
			Cause:  err,
		}
	}
	return nil
}

func (g *Group) readCommands(after, through Index, maxBytes int) (commands []Command, last Index, err error) {
	entries, err := g.host.dir.Log.Entries(g.id, nil, after+1, through+1, maxBytes)
	if errors.Is(err, wire.ErrCompacted) {
		return nil, after, wire.ErrCompacted
	}
	for i := 0; i < len(entries) && err == nil; i++ {
		commands, err = multiraft.AppendCommands(commands, &entries[i])
	}
	if err != nil {
		return nil, after, err
	}
	return commands, entries[len(entries)-1].Index, nil
}
