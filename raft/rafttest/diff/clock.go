package main

import (
	"reflect"

	etcd "go.etcd.io/raft/v3"

	"flotilla/raft"
)

// Election timeouts are drawn at random: ours from the seed, the reference's from the system's
// entropy, with no way to give it another. So that a schedule replays and both sides campaign at
// the same tick, the reference's timeout is set to ours, and our clock is read, through these
// fields. Nothing is ever written into our core.
var (
	ourElapsed   = fieldOf[raft.Core, int]("elapsed")
	ourTimeout   = fieldOf[raft.Core, int]("electionTimeout")
	theirElapsed = fieldOf[etcd.RawNode, int]("raft", "electionElapsed")
	theirTimeout = fieldOf[etcd.RawNode, int]("raft", "randomizedElectionTimeout")
	// No message of the reference tells it the commit index as our election messages do.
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

func (f field[S, T]) in(s *S) *T {
	return (*T)(reflect.ValueOf(s).Elem().FieldByIndex(f).Addr().UnsafePointer())
}

// alignClock makes both halves of p campaign at the same tick. Where our clock differs, other than
// after one of the steps that are listed, the run fails.
func (w *simulation) alignClock(p *pair, c *stimulus) {
	if !p.alive {
		return
	}
	elapsed, theirs := *ourElapsed.in(p.ours.core), theirElapsed.in(p.theirs.node)
	*theirTimeout.in(p.theirs.node) = *ourTimeout.in(p.ours.core)
	if p.now.role == raft.Leader || *theirs == elapsed {
		return
	}

	before := &p.before
	switch {
	case c.kind == doRestart:
		w.countDeparture(depSoleVoterClock)
	case c.kind == doCampaign, before.role != p.now.role, p.now.role != raft.Follower, *theirs == 0 && c.kind == doTick:
		w.countDeparture(depElectionClock)
	default:
		w.failf(p, "our election clock stands at %d, the reference's at %d", elapsed, *theirs)
	}
	*theirs = elapsed
}
