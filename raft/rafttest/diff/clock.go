package main

import (
	"reflect"

	etcd "go.etcd.io/raft/v3"

	"flotilla/raft"
)

// These are the unexported fields of the two implementations that the harness reaches by
// reflection.
//
// Election timeouts are random. Ours come from the seed, but the reference (etcd's raft) always
// draws from the system's entropy. So that a schedule replays and both sides campaign at the same
// tick, the harness reads our clock and sets the reference's timeout to ours. It never writes into
// our core.
var (
	ourElapsed   = fieldOf[raft.Core, int]("elapsed")
	ourTimeout   = fieldOf[raft.Core, int]("electionTimeout")
	theirElapsed = fieldOf[etcd.RawNode, int]("raft", "electionElapsed")
	theirTimeout = fieldOf[etcd.RawNode, int]("raft", "randomizedElectionTimeout")
	// theirCommit is the reference's commit index. Our election messages carry a commit index, and
	// the reference has no message that does the same. So the harness sets this field directly.
	theirCommit = fieldOf[etcd.RawNode, uint64]("raft", "raftLog", "committed")
)

// field is the path from an S to an unexported field of type T.
type field[S, T any] []int

// fieldOf looks a field up by names. It panics when a new version of either side has renamed one.
func fieldOf[S, T any](names ...string) (path field[S, T]) {
	t := reflect.TypeFor[*S]()
	for _, name := range names {
		f, ok := t.Elem().FieldByName(name)
		if !ok {
			panic("no field " + name + " in " + t.String())
		}
		path, t = append(path, f.Index...), f.Type
	}
	return path
}

// in returns a pointer to the field within s, through which even an unexported field can be
// written.
func (f field[S, T]) in(s *S) *T {
	return (*T)(reflect.ValueOf(s).Elem().FieldByIndex(f).Addr().UnsafePointer())
}

// alignClock makes both halves of p campaign at the same tick, by copying our election clock to the
// reference. A pair is one node in both implementations, and stim is the step that both have
// just taken.
//
// The clocks may differ only after the steps that the switch lists. Such an intended difference is
// called a departure, and is counted. Any other difference fails the run.
func (w *simulation) alignClock(p *pair, stim *stimulus) {
	if !p.alive {
		return
	}
	elapsed, theirs := *ourElapsed.in(p.ours.core), theirElapsed.in(p.theirs.node)
	*theirTimeout.in(p.theirs.node) = *ourTimeout.in(p.ours.core)
	if p.now.role == raft.Leader || *theirs == elapsed {
		return
	}

	before := &p.before
	resetByTick := *theirs == 0 && stim.kind == doTick
	switch {
	case stim.kind == doRestart:
		w.countDeparture(depSoleVoterClock)
	case stim.kind == doCampaign, before.role != p.now.role, p.now.role != raft.Follower, resetByTick:
		// Our clock restarts with every campaign and change of role, and the reference's on fewer
		// occasions. So the clocks may differ after either event, and while the node is no
		// follower. They may also differ after a tick that has reset the reference's clock.
		w.countDeparture(depElectionClock)
	default:
		w.failf(p, "our election clock stands at %d, the reference's at %d", elapsed, *theirs)
	}
	*theirs = elapsed
}
