package check

import (
	"fmt"
	"slices"

	"flotilla/raft/wire"
)

// Outcomes checks that one call of Propose is applied at most once, and never if it was answered
// with "not applied". It looks at the commands that the machines are given, because a machine with
// sessions would hide a repetition.
//
// Two calls may propose equal commands. So the invariant is that no command is applied more often
// than there are calls with it that were not refused. A command is given by its digest (Sum).
type Outcomes struct {
	groups []map[uint64]*fate
}

// fate is what has become of the calls with one command.
type fate struct {
	calls, refused int
	applied        []wire.Index
}

// Proposed records a call of Propose.
func (c *Outcomes) Proposed(g wire.GroupID, command uint64) {
	fates := at(&c.groups, g)
	if (*fates)[command] == nil {
		set(fates, command, &fate{})
	}
	(*fates)[command].calls++
}

// Refused records that a call was answered with a code that says "not applied".
func (c *Outcomes) Refused(g wire.GroupID, command uint64, code fmt.Stringer) error {
	f := c.groups[g][command]
	f.refused++
	if f.isAppliedTooOften() {
		return fmt.Errorf("a command of group %d was applied at %v and is answered %q", g, f.applied, code)
	}
	return nil
}

// Applied records that the first machine of g was given a command at index. It ignores a command
// that no call has proposed, such as the engine's own.
func (c *Outcomes) Applied(g wire.GroupID, command uint64, index wire.Index) error {
	f := (*at(&c.groups, g))[command]
	if f == nil {
		return nil
	}
	f.applied = append(f.applied, index)
	if f.isAppliedTooOften() {
		return fmt.Errorf("a command of group %d is applied at %v, after %d calls of which %d were refused",
			g, f.applied, f.calls, f.refused)
	}
	return nil
}

func (f *fate) isAppliedTooOften() bool { return len(f.applied) > f.calls-f.refused }

// Forget drops what group g has applied after index, as Machines.Forget does.
func (c *Outcomes) Forget(g wire.GroupID, index wire.Index) {
	for _, f := range *at(&c.groups, g) {
		f.applied = slices.DeleteFunc(f.applied, func(i wire.Index) bool { return i > index })
	}
}
