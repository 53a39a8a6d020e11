package catalog

import (
	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
)

// Command is one committed command of group 0's log.
type Command struct {
	// Index and Term are those of the entry that carried it. Commands of one entry share an index.
	Index wire.Index
	Term  wire.Term
	// Data is what Change.Append wrote.
	Data []byte
}

// Apply applies commands in log order and moves the applied index to through, all in one
// transaction. through must be at least the index of the last command, and all commands of one
// entry must come in one call. Apply returns an encoded Result for each command. Commands at or
// below the applied index are skipped with a nil result, so replay is harmless.
//
// If a command cannot be parsed, the whole call fails with a *CommandError and no command is
// applied. If the error is wire.ErrNoSpace, nothing was applied either, and the same call may be
// made again. If it is ErrFenced, the commands may or may not have been stored.
func (c *Catalog) Apply(through wire.Index, cmds []Command) ([][]byte, error) {
	var results [][]byte
	err := c.change("apply metadata", func(s View) (next View, err error) {
		if !s.Born {
			return s, ErrUnborn
		}
		// table is the array behind View.Groups, which may have spare capacity. Keep it from batch
		// to batch, so that a new group can be appended without copying all others.
		pending := pendingView{table: c.mu.table}
		next, results, err = s.after(&pending, through, cmds)
		c.mu.table = pending.table
		if err == nil && next.Applied == s.Applied {
			err = errUnchanged
		}
		return next, err
	})
	if err != nil {
		return nil, err
	}
	return results, nil
}

// After returns the view and the results that Apply would produce. It changes neither s nor
// any file.
func (s *View) After(through wire.Index, cmds []Command) (View, [][]byte, error) {
	return s.after(&pendingView{}, through, cmds)
}

// after implements After. A published View must never change, so the commands work on pending,
// which wraps a shallow copy of s and copies its slices before it writes to them.
func (s *View) after(pending *pendingView, through wire.Index, cmds []Command) (View, [][]byte, error) {
	next, results := *s, make([][]byte, len(cmds))
	if through <= s.Applied {
		return next, results, nil
	}

	last := wire.Index(0)
	pending.View = &next
	for i, cmd := range cmds {
		assert.That(last <= cmd.Index && cmd.Index <= through, "catalog: command at %d after %d, through %d",
			cmd.Index, last, through)
		last = cmd.Index
		if cmd.Index <= s.Applied {
			continue
		}
		change, err := ParseChange(cmd.Data)
		if err != nil {
			return *s, nil, &CommandError{Index: cmd.Index, Cause: err}
		}
		pending.index = cmd.Index
		results[i] = change.apply(pending, cmd.Term).Append(nil)
	}
	next.Applied = through
	return next, results, nil
}

// apply raises the epoch, which counts the leaderships of group 0. Each new leader proposes an
// EpochBump with its term in c.Term, and term is that of the log entry. If the two differ, the
// command was delayed into a later leadership, and is refused. s.EpochTerm is the term of the last
// bump, so a repeated command changes nothing.
func (c EpochBump) apply(s *pendingView, term wire.Term) Result {
	if c.Term != term {
		return Result{RefusedTerm, uint64(term)}
	}
	if c.Term <= s.EpochTerm {
		return Result{Unchanged, uint64(s.Epoch)}
	}
	s.EpochTerm = c.Term
	s.Epoch++
	return Result{Done, uint64(s.Epoch)}
}
