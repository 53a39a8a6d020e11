package logstore

import (
	"fmt"
	"math"

	"flotilla/raft/wire"
)

// Shape is the part of a group's state that is needed to validate a wire.LogUpdate. Every LogStore
// checks a batch of updates with it before writing. A store also checks the updates that it reads
// back when it opens: a stored record that breaks the rules is damaged.
//
// An update either drops the group, or has any of these parts. They take effect in this order, so
// each is checked against the result of those before it:
//  1. Create adds the group, with an empty log.
//  2. The hard state sets the term, the vote and the commit index.
//  3. A reset empties the log, which then begins after the index ResetTo.
//  4. The entries are appended. They replace the log from the index of their first entry on.
//  5. A compaction removes the entries up to the index CompactTo.
//
// "The limit" in a violation is the highest valid number: wire.MaxNumber for indexes, terms and
// groups, and wire.MaxNodeID for nodes.
type Shape struct {
	// Held says that the store has the group. If it is false, the other fields are zero.
	Held bool
	// First and Last are the indexes of the log's first and last entry. In an empty log, First is
	// Last+1. Hard is the stored term, vote and commit index.
	First, Last wire.Index
	Hard        wire.HardState
}

// ShapeOf returns the shape of a group that a store holds.
func ShapeOf(s wire.GroupState) Shape {
	return Shape{Held: true, First: s.First, Last: s.Last, Hard: s.HardState}
}

// Apply checks u against s and advances s to what it is after u. The error is an *UpdateError; s is
// then undefined.
func (s *Shape) Apply(u *wire.LogUpdate) error {
	violation := s.apply(u)
	if violation == "" {
		return nil
	}
	return &UpdateError{Group: u.Group, What: violation}
}

// apply is Apply, but returns the broken rule in words, or "". So do the methods below, each for
// one part of u.
func (s *Shape) apply(u *wire.LogUpdate) string {
	if uint64(u.Group) > wire.MaxNumber {
		return "group id over the limit"
	}
	if u.Drop {
		return s.drop(u)
	}

	switch {
	case u.Create && s.Held:
		return "create of a group that is held"
	case !u.Create && !s.Held:
		return "group is not held"
	case u.Create:
		*s = Shape{Held: true, First: 1}
	}

	m := &u.Membership
	if (u.Create || u.SetMembership) && (!m.WellFormed() || uint64(m.Index) > wire.MaxNumber) {
		return "membership is not well formed"
	}

	// Note what is committed or compacted before hardState raises the commit index. A reset must go
	// beyond that.
	settled := max(s.Hard.Commit, s.First-1)
	if violation := s.hardState(u); violation != "" {
		return violation
	}
	if violation := s.reset(u, settled); violation != "" {
		return violation
	}
	if violation := s.entries(u); violation != "" {
		return violation
	}

	switch {
	case s.Hard.Commit > s.Last:
		return fmt.Sprintf("commit index %d beyond the last index %d", s.Hard.Commit, s.Last)
	case u.CompactTo > s.Last:
		return fmt.Sprintf("compaction to %d beyond the last index %d", u.CompactTo, s.Last)
	}
	s.First = max(s.First, u.CompactTo+1)
	return ""
}

func (s *Shape) drop(u *wire.LogUpdate) string {
	switch {
	case !s.Held:
		return "drop of a group that is not held"
	case u.Create || u.SetHardState || u.SetMembership || u.ResetTo != 0 || len(u.Entries) != 0 || u.CompactTo != 0:
		return "drop together with something else"
	}
	*s = Shape{}
	return ""
}

// hardState checks that the term never falls and that a vote never changes within its term.
func (s *Shape) hardState(u *wire.LogUpdate) string {
	h := u.HardState
	switch {
	case !u.SetHardState && len(u.Entries) != 0:
		return "entries without a hard state"
	case !u.SetHardState:
		return ""
	case h.Term < s.Hard.Term:
		return fmt.Sprintf("term goes back from %d to %d", s.Hard.Term, h.Term)
	case h.Term == s.Hard.Term && s.Hard.Vote != wire.NoNode && h.Vote != s.Hard.Vote:
		return fmt.Sprintf("vote in term %d changes from %d to %d", h.Term, s.Hard.Vote, h.Vote)
	case h.Term == 0 && h.Vote != wire.NoNode:
		return "vote without a term"
	case uint64(h.Term) > wire.MaxNumber || uint64(h.Commit) > wire.MaxNumber || h.Vote > wire.MaxNodeID:
		return "hard state over the limit"
	}
	// A lower commit index is no violation, but the stored one never falls.
	h.Commit = max(h.Commit, s.Hard.Commit)
	s.Hard = h
	return ""
}

// reset checks a reset, which empties the log after a snapshot was installed. It must go forward,
// and come with a matching hard state and membership. settled is the highest index that was
// committed or compacted before u.
func (s *Shape) reset(u *wire.LogUpdate, settled wire.Index) string {
	switch {
	case u.ResetTo == 0:
		return ""
	case uint64(u.ResetTo) >= wire.MaxNumber:
		return "index over the limit"
	case !u.SetHardState || (!u.Create && !u.SetMembership):
		// A reset needs a hard state and a membership. Create brings a membership too, so either
		// flag will do.
		return "reset without hard state or membership"
	case u.ResetTo <= settled:
		return fmt.Sprintf("reset to %d, and %d is committed", u.ResetTo, settled)
	case u.ResetTerm == 0 || u.ResetTerm > s.Hard.Term:
		return fmt.Sprintf("reset to an entry of term %d in term %d", u.ResetTerm, s.Hard.Term)
	case s.Hard.Commit < u.ResetTo:
		return fmt.Sprintf("reset to %d with commit index %d", u.ResetTo, s.Hard.Commit)
	case u.Membership.Index > u.ResetTo:
		return fmt.Sprintf("reset to %d with a membership of %d", u.ResetTo, u.Membership.Index)
	}
	s.First, s.Last = u.ResetTo+1, u.ResetTo
	return ""
}

// entries checks that u's entries leave no gap in the log, that their terms neither fall nor exceed
// the current term, and that the kind and size of each are valid, so that it can be read back.
func (s *Shape) entries(u *wire.LogUpdate) string {
	if len(u.Entries) == 0 {
		return ""
	}
	if uint64(len(u.Entries)) > math.MaxUint32 {
		return "too many entries"
	}

	first := u.Entries[0].Index
	if first < s.First || first > s.Last+1 {
		return fmt.Sprintf("entries from %d on do not fit a log of [%d,%d]", first, s.First, s.Last)
	}

	for i := range u.Entries {
		e := &u.Entries[i]
		switch {
		case e.Index != first+wire.Index(i):
			return fmt.Sprintf("entry %d stands where %d should", e.Index, first+wire.Index(i))
		case e.Term == 0 || e.Term > s.Hard.Term:
			return fmt.Sprintf("entry %d of term %d in term %d", e.Index, e.Term, s.Hard.Term)
		case i > 0 && e.Term < u.Entries[i-1].Term:
			return fmt.Sprintf("term goes back at entry %d", e.Index)
		case !e.Kind.Valid() || (e.Kind == wire.EntryEmpty && len(e.Data) != 0):
			return fmt.Sprintf("entry %d of kind %d with %d bytes", e.Index, e.Kind, len(e.Data))
		case len(e.Data) > wire.MaxEntryData:
			return fmt.Sprintf("entry %d has %d bytes, %d at most", e.Index, len(e.Data), wire.MaxEntryData)
		case uint64(e.Index) >= wire.MaxNumber:
			return "index over the limit"
		}
	}
	s.Last = u.Entries[len(u.Entries)-1].Index
	return ""
}
