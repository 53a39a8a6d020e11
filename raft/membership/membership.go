package membership

import (
	"errors"
	"fmt"
	"slices"

	"flotilla/raft/wire"
)

// A membership lists the nodes of a Raft group. Voters elect the leader and commit entries, and
// Learners only receive the log. It is changed by a log entry with a wire.ChangeSet, a set of
// changes that each concern one node.
//
// While several voters are being changed, the membership is a "joint configuration". Voters are
// then the new voters and Outgoing the old ones, and every decision needs a majority of both.
// Demoted are those old voters that become learners when the joint configuration ends. All four
// lists are sorted.

// These errors say why a membership, or a change of it, is not legal.
var (
	// ErrMalformed says that a membership or a set of changes breaks the rules that package wire
	// states for its type.
	ErrMalformed = errors.New("membership or change malformed")
	// ErrUnchanged says that the node is already what the change would make it.
	ErrUnchanged = errors.New("already so")
	// ErrNotMember says that there is no such member to remove.
	ErrNotMember = errors.New("not a member")
	// ErrNotVoter says that there is no such voter to demote.
	ErrNotVoter = errors.New("not a voter")
	// ErrLastVoter says that the change would leave no voter.
	ErrLastVoter = errors.New("last voter")
	// ErrIsVoter says that the node to add as a learner is a voter. The caller should demote it
	// instead.
	ErrIsVoter = errors.New("is a voter")
	// ErrFull says that the change would result in more than wire.MaxMembers members.
	ErrFull = errors.New("too many members")
	// ErrJoint says that a joint configuration has to be left before anything else changes.
	ErrJoint = errors.New("joint configuration")
	// ErrNotJoint says that there is no joint configuration to leave.
	ErrNotJoint = errors.New("no joint configuration")
	// ErrBase says that a set of changes was prepared for another membership than the current one.
	ErrBase = errors.New("membership has changed")
)

// Validate returns an error that describes all that is wrong with m, or nil. A membership without
// members is valid.
func Validate(m *wire.Membership) error {
	var faults []error
	fault := func(format string, args ...any) {
		faults = append(faults, fmt.Errorf("%w: "+format, append([]any{ErrMalformed}, args...)...))
	}
	for _, list := range [...][]wire.NodeID{m.Voters, m.Learners, m.Outgoing, m.Demoted} {
		last := wire.NoNode
		for _, n := range list {
			// Each list must be sorted, without duplicates, and hold only valid ids.
			if n <= last || n > wire.MaxNodeID {
				fault("node %d after %d", n, last)
			}
			last = n
		}
	}

	for _, n := range m.Learners {
		if m.IsVoter(n) {
			fault("node %d is voter and learner", n)
		}
	}

	// A demoted node must be an old voter, and must not be a new one.
	for _, n := range m.Demoted {
		if slices.Contains(m.Voters, n) || !slices.Contains(m.Outgoing, n) {
			fault("node %d is demoted, but is not an outgoing voter", n)
		}
	}
	if m.Joint() && len(m.Voters) == 0 {
		fault("no voter would remain after the joint configuration")
	}

	if n := len(m.Members()); n > wire.MaxMembers {
		fault("%d members", n)
	}
	return errors.Join(faults...)
}

// Next returns the membership that results when set is applied to m. index is the position of the
// log entry that holds set. It becomes the Index by which the new membership is known. If
// set.SetBase is true, set applies only to the membership whose Index is set.Base.
//
// A set that adds or removes at most one voter takes effect in one step, because any majority of
// the old voters then overlaps any majority of the new ones. A larger change takes two steps. The
// first leads to a joint configuration. The second step is an empty set, which ends ("leaves") the
// joint configuration.
//
// Next modifies neither m nor its slices. Its errors wrap the Err values of this package, and
// describe the change that was refused.
func Next(m wire.Membership, index wire.Index, set *wire.ChangeSet) (wire.Membership, error) {
	switch {
	case set.SetBase && set.Base != m.Index:
		return m, fmt.Errorf("%w: it dates from index %d, but the change expects the membership of index %d",
			ErrBase, m.Index, set.Base)
	case len(set.Changes) == 0:
		return leave(m, index)
	case m.Joint():
		return m, ErrJoint
	case len(set.Changes) > wire.MaxChanges:
		return m, fmt.Errorf("%w: %d changes", ErrMalformed, len(set.Changes))
	}

	next := wire.Membership{Index: index, Voters: m.Voters, Learners: m.Learners}
	var demoted []wire.NodeID
	for i, ch := range set.Changes {
		err := check(&m, ch)
		sameNode := func(c wire.Change) bool { return c.Node == ch.Node }
		if err == nil && slices.ContainsFunc(set.Changes[:i], sameNode) {
			// A set may name each node only once.
			err = ErrMalformed
		}
		if err != nil {
			return m, fmt.Errorf("%s node %d: %w", verb(ch.Kind), ch.Node, err)
		}

		switch ch.Kind {
		case wire.ChangeAddLearner:
			next.Learners = With(next.Learners, ch.Node)
		case wire.ChangePromote:
			next.Voters = With(next.Voters, ch.Node)
			next.Learners = Without(next.Learners, ch.Node)
		case wire.ChangeRemove:
			next.Voters = Without(next.Voters, ch.Node)
			next.Learners = Without(next.Learners, ch.Node)
		case wire.ChangeDemote:
			next.Voters = Without(next.Voters, ch.Node)
			demoted = With(demoted, ch.Node)
		}
	}
	return completeStep(m, next, demoted)
}

// completeStep decides whether the change from m to next needs a joint configuration, and checks
// the result. next has the new voters, and demoted the voters that are to become learners.
//
// If more than one voter is added or removed, next becomes a joint configuration, and the demoted
// nodes become learners only when that is left. Otherwise they become learners immediately.
func completeStep(m, next wire.Membership, demoted []wire.NodeID) (wire.Membership, error) {
	if moved := Moved(m.Voters, next.Voters); moved > 1 {
		next.Outgoing, next.Demoted = m.Voters, demoted
	} else {
		next.Learners = merge(next.Learners, demoted)
	}
	switch {
	case len(next.Voters) == 0 && len(m.Voters) > 0:
		return m, ErrLastVoter
	case len(next.Members()) > wire.MaxMembers:
		return m, ErrFull
	}
	return next, nil
}

// leave returns the membership that results when the joint configuration m is left.
func leave(m wire.Membership, index wire.Index) (wire.Membership, error) {
	if !m.Joint() {
		return m, fmt.Errorf("leave: %w", ErrNotJoint)
	}
	return wire.Membership{
		Index:    index,
		Voters:   m.Voters,
		Learners: merge(m.Learners, m.Demoted),
	}, nil
}

// Moved returns how many nodes are in exactly one of two sorted lists. That is the number of
// additions and removals that turn a into b.
func Moved(a, b []wire.NodeID) int {
	common := 0
	for _, n := range a {
		if _, found := slices.BinarySearch(b, n); found {
			common++
		}
	}
	// A common node is counted in both lengths.
	return len(a) + len(b) - 2*common
}

// check returns an error if ch does not fit the present role of its node in m.
func check(m *wire.Membership, ch wire.Change) error {
	voter := m.IsVoter(ch.Node)
	learner := m.IsLearner(ch.Node)
	switch {
	case !ch.Kind.Valid() || ch.Node == wire.NoNode || ch.Node > wire.MaxNodeID:
		return ErrMalformed
	case ch.Kind == wire.ChangeRemove && !voter && !learner:
		return ErrNotMember
	case ch.Kind == wire.ChangeDemote && !voter:
		return ErrNotVoter
	case ch.Kind == wire.ChangeAddLearner && voter:
		return ErrIsVoter
	case ch.Kind == wire.ChangeAddLearner && learner, ch.Kind == wire.ChangePromote && voter:
		return ErrUnchanged
	}
	return nil
}

func verb(k wire.ChangeKind) string {
	switch k {
	case wire.ChangeAddLearner:
		return "add learner"
	case wire.ChangePromote:
		return "promote"
	case wire.ChangeRemove:
		return "remove"
	case wire.ChangeDemote:
		return "demote"
	}
	return fmt.Sprintf("change of kind %d on", uint8(k))
}

// merge returns the union of two sorted lists, sorted. It modifies neither.
func merge(a, b []wire.NodeID) []wire.NodeID {
	for _, n := range b {
		a = With(a, n)
	}
	return a
}

// With returns the sorted list with n added. It does not modify list.
func With(list []wire.NodeID, n wire.NodeID) []wire.NodeID {
	at, found := slices.BinarySearch(list, n)
	if found {
		return list
	}
	return slices.Insert(slices.Clone(list), at, n)
}

// Without returns the sorted list without n, or nil if nothing remains. It does not modify list.
func Without(list []wire.NodeID, n wire.NodeID) []wire.NodeID {
	at, found := slices.BinarySearch(list, n)
	if !found {
		return list
	}
	if len(list) == 1 {
		return nil
	}
	return slices.Delete(slices.Clone(list), at, at+1)
}
