package bootstrap

import (
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Logs is the part of a log store that this package uses. The store holds one Raft log for each
// group. It is used from one goroutine at a time.
type Logs interface {
	// Groups returns the state of every log in the store, and State that of one group's log. Commit
	// makes a batch durable, all or nothing.
	Groups() []wire.GroupState
	State(wire.GroupID) (wire.GroupState, bool)
	Commit([]wire.LogUpdate) error
}

// CreateLogs creates the Raft logs of the node self, which bootstraps a new cluster, in one commit.
// There is one log for each group whose first membership (Origin) includes self.
//
// A bootstrap writes the logs first and the catalog afterwards, and is repeated if there is no
// catalog. So the store may already have logs, for one of two reasons:
//   - A crash has interrupted an earlier bootstrap. The logs then have no vote and no entry.
//     CreateLogs replaces them.
//   - The node has run before and has lost its catalog. Some log may then hold a vote or an entry,
//     and CreateLogs returns a *catalog.UnsafeError, whose field Next tells the operator what to
//     do.
func CreateLogs(store Logs, self wire.NodeID, groups []catalog.Group) error {
	var create []wire.LogUpdate
	for _, old := range store.Groups() {
		if mayHoldVoteOrEntry(old) {
			return &catalog.UnsafeError{
				What: fmt.Sprintf("the log of group %d is not empty, but the catalog is", old.Group),
				Next: "catalog.db was lost: restore it from this same disk, never from an older copy; " +
					lostNodeAdvice,
			}
		}
	}

	for _, g := range groups {
		if g.Origin.Contains(self) {
			create = append(create, wire.LogUpdate{
				Group:         g.ID,
				Create:        true,
				SetMembership: true,
				Membership:    g.Origin,
			})
		}
	}
	return replaceLogs(store, create)
}

// replaceLogs drops all logs in one commit, and creates the new ones in the next.
func replaceLogs(store Logs, create []wire.LogUpdate) error {
	var drop []wire.LogUpdate
	for _, old := range store.Groups() {
		drop = append(drop, wire.LogUpdate{Group: old.Group, Drop: true})
	}
	for _, batch := range [][]wire.LogUpdate{drop, create} {
		if len(batch) == 0 {
			continue
		}
		if err := store.Commit(batch); err != nil {
			return err
		}
	}
	return nil
}

// Untouched reports whether no log of the store holds a vote or an entry.
func Untouched(store Logs) bool { return !slices.ContainsFunc(store.Groups(), mayHoldVoteOrEntry) }

// mayHoldVoteOrEntry reports whether a log may hold a vote or an entry. A vote is part of the
// HardState, and a log without entries has Last below First. A log that cannot be read (Err) may
// hold either.
func mayHoldVoteOrEntry(g wire.GroupState) bool {
	return g.Err != nil || g.Last >= g.First || g.HardState != (wire.HardState{})
}

// CheckLogs is called for a data directory that has a catalog. It returns a *catalog.UnsafeError
// if the logs were lost. With empty logs the node could vote again in terms in which it has already
// voted.
//
// Only group 0's log is required. Every node writes that log before its catalog, and never drops
// it. The log of another group may be missing harmlessly, because a crash came before it was
// created. Partial losses are detected elsewhere: the store quarantines logs that it cannot read,
// and package starts notices if the store's newest file was removed or rolled back.
func CheckLogs(store Logs, self wire.NodeID) error {
	if _, ok := store.State(wire.MetadataGroup); ok {
		return nil
	}
	return &catalog.UnsafeError{
		What: fmt.Sprintf("node %d has a catalog but no log", self),
		Next: "the directory log was lost: restore it from this same disk, never from an older copy; " + lostNodeAdvice,
	}
}
