package catalog

import (
	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
)

// Command is one committed command of group 0's log.
type Command struct {
	// Index and Term are those of the log entry that carried the command. Commands of one entry
	// share an index.
	Index wire.Index
	Term  wire.Term
	// Data is a Change, as its method Append encodes it.
	Data []byte
}

// Apply applies committed commands of group 0 to the catalog. It computes a new View from the
// current one, stores it in one transaction, and then publishes it to readers.
//
// cmds must be in log order, and all commands of one entry must come in one call. The argument
// through becomes the new applied index, and must be at least the index of the last command. Apply
// returns an encoded Result for each command. Commands at or below the old applied index are
// skipped with a nil result, so replay is harmless.
//
// Errors:
//   - A *CommandError means that a command cannot be parsed. No command was applied.
//   - ErrUnborn means that the catalog is not bootstrapped yet (View.Born).
//   - wire.ErrNoSpace means that nothing was applied, and the same call may be made again.
//   - ErrFenced means that the catalog has halted after a failed commit. The commands may or may
//     not have been stored.
func (c *Catalog) Apply(through wire.Index, cmds []Command) ([][]byte, error) {
	var results [][]byte
	err := c.change("apply metadata", func(s View) (next View, err error) {
		if !s.Born {
			return s, ErrUnborn
		}
		// appendable is the array behind View.Groups, which may have spare capacity. Keep it from
		// batch to batch, so that a new group can be appended without copying all others.
		pending := pendingView{appendable: c.mu.appendable}
		next, results, err = s.after(&pending, through, cmds)
		c.mu.appendable = pending.appendable
		if err == nil && next.Applied == s.Applied {
			// This tells c.change that there is nothing to store. It then returns nil.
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

// apply raises the epoch. Each new leader proposes an EpochBump with its own term in c.Term. The
// parameter term is the term of the log entry that carries the command. If the two differ, the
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
