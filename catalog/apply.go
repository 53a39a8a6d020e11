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

// Apply applies commands in log order and moves the applied index to through, at least the last
// one's index, all in one transaction. It returns one Result in bytes for each. Commands at or
// below the applied index have been applied before: they are skipped with a nil result, so replay
// is harmless; all commands of one entry must come in one call.
//
// One command that cannot be understood fails the whole call with a *CommandError, and nothing of
// it is applied. So does wire.ErrNoSpace, after which the same call may be made again. After
// ErrFenced the outcome is unknown.
func (c *Catalog) Apply(through wire.Index, cmds []Command) ([][]byte, error) {
	var results [][]byte
	err := c.change("apply metadata", func(s View) (next View, err error) {
		if !s.Born {
			return s, ErrUnborn
		}
		d := pendingView{table: c.mu.table}
		next, results, err = s.after(&d, through, cmds)
		c.mu.table = d.table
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

func (s *View) after(d *pendingView, through wire.Index, cmds []Command) (View, [][]byte, error) {
	next, results := *s, make([][]byte, len(cmds))
	if through <= s.Applied {
		return next, results, nil
	}

	last := wire.Index(0)
	d.View = &next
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
		d.index = cmd.Index
		results[i] = change.apply(d, cmd.Term).Append(nil)
	}
	next.Applied = through
	return next, results, nil
}

// apply raises the epoch at most once per term. A delayed bump that reaches the log in a later term
// is refused.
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
