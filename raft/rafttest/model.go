package rafttest

import (
	"hash/fnv"
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// Model is the state of every replica in a simulation, as the events so far describe it. An event
// is something that a replica was seen to do, such as a start, a write to its log or a change of
// its role. Checkers judge each event against the model. It is built from events alone, so that a
// checker never relies on the core that it checks.
//
// The model keeps no data of entries, only their fingerprints (Mark). It keeps each log from index
// 1 on, even if the replica has compacted it, so that any two logs can be compared.
type Model struct {
	// Replicas holds every replica by its node, including those that are down.
	Replicas map[wire.NodeID]*Replica
	// Nodes are the keys of Replicas in the order of their first event.
	Nodes []wire.NodeID
	// Committed holds the fingerprints of all entries that any replica has ever regarded as
	// committed, from index 1 on. Each is taken from the first replica that did so. Only a rescue
	// takes entries out again.
	Committed []Mark
	// CommittedIn holds, for each entry of Committed, the term that the first replica was in when
	// it regarded the entry as committed.
	CommittedIn []wire.Term
	// NewlyCommitted is the number of entries that the last EventState has added to Committed.
	NewlyCommitted int

	// rescues has the survivors of each rescue, by its candidate and its term.
	rescues map[ballot][]wire.NodeID
}

// Mark is the fingerprint of one entry: it identifies the entry without holding its data.
type Mark struct {
	Term wire.Term
	Kind wire.EntryKind
	Sum  uint64 // the hash of the entry's data
}

// Log holds the fingerprints of a log's entries, from index 1 on. Compaction does not shorten it.
type Log []Mark

// Last returns the last index.
func (l Log) Last() wire.Index { return wire.Index(len(l)) }

// At returns the fingerprint of the entry at index i, or the zero Mark if the log has no
// such entry.
func (l Log) At(i wire.Index) Mark {
	if i == 0 || i > l.Last() {
		return Mark{}
	}
	return l[i-1]
}

// State holds the values that a replica's Raft core reports about itself.
type State struct {
	Role   raft.Role
	Term   wire.Term
	Leader wire.NodeID
	Commit wire.Index
}

// Replica is the model of one replica.
type Replica struct {
	Alive bool
	// Starts counts how often the replica has been started.
	Starts int
	// Now is the present state, and Was is the state before the last EventState.
	Now, Was State
	// Membership is the membership that the replica's core currently uses.
	Membership wire.Membership
	Applied    wire.Index
	// WasApplied is the applied index before the last snapshot was installed.
	WasApplied wire.Index
	// Hard is the term, vote and commit index on the disk, and Durable is the log on the disk. View
	// is the log as the core sees it, which includes the writes that are not yet durable. A crash
	// sets View back to a copy of Durable.
	Hard    wire.HardState
	Durable Log
	View    Log

	// wiped says that the replica's disk is lost, and that it has not been rebuilt yet. The fields
	// above then still describe the lost replica. givenUp says that it never returns.
	wiped, givenUp bool
	// since is the raft.Config.Since of a rebuilt replica, and sinceTerm the term of that entry.
	since     wire.Index
	sinceTerm wire.Term
	// former has the replicas that this node had before it was rebuilt.
	former []formerReplica
}

// formerReplica is a replica whose disk is lost. What it has acknowledged may still arrive, and
// counts for a leader whose membership is older than the index replacedAt.
type formerReplica struct {
	durable    Log
	replacedAt wire.Index
}

// hasStored reports whether a leader with the membership ms may believe that r has the entry mark
// at index i on its disk.
func (r *Replica) hasStored(ms *wire.Membership, i wire.Index, mark Mark) bool {
	for _, f := range r.former {
		if ms.Index < f.replacedAt && f.durable.At(i) == mark {
			return true
		}
	}
	return r.Durable.At(i) == mark
}

// NewModel returns the model of a run in which nothing has happened.
func NewModel() *Model { return &Model{Replicas: map[wire.NodeID]*Replica{}} }

// survivors returns the nodes that were not given up, sorted.
func (m *Model) survivors() []wire.NodeID {
	nodes := slices.Sorted(slices.Values(m.Nodes))
	return slices.DeleteFunc(nodes, func(n wire.NodeID) bool { return m.Replicas[n].givenUp })
}

// Replica returns the replica on node n. It adds one to the model if there is none yet.
func (m *Model) Replica(n wire.NodeID) *Replica {
	r := m.Replicas[n]
	if r == nil {
		r = &Replica{}
		m.Replicas[n] = r
		m.Nodes = append(m.Nodes, n)
	}
	return r
}

// MaxCommit returns the highest index that any replica has regarded as committed.
func (m *Model) MaxCommit() wire.Index { return wire.Index(len(m.Committed)) }

// Observe brings the model up to date with e.
func (m *Model) Observe(e *Event) {
	r := m.Replica(e.Node)
	switch e.Kind {
	case EventStart:
		r.Alive = true
		r.Applied = e.Index
		r.Membership = e.Membership
		r.Starts++
		r.Now = State{Term: e.HardState.Term, Commit: e.HardState.Commit}
		r.Was = r.Now
	case EventCrash:
		r.Alive = false
		r.View = append(r.View[:0:0], r.Durable...)
	case EventState:
		r.Was = r.Now
		r.Now = State{Role: e.Role, Term: e.Term, Leader: e.Leader, Commit: e.Index}
		r.Membership = e.Membership
		// Record the entries that this replica is the first to commit.
		m.NewlyCommitted = 0
		for i := m.MaxCommit() + 1; i <= min(r.Now.Commit, r.View.Last()); i++ {
			m.NewlyCommitted++
			m.Committed = append(m.Committed, r.View.At(i))
			m.CommittedIn = append(m.CommittedIn, r.Now.Term)
		}
	case EventWrite:
		r.View = m.afterReset(r.View, &e.Update)
		r.View = overwrite(r.View, e.Update.Entries)
	case EventDurable:
		r.Durable = m.afterReset(r.Durable, &e.Update)
		r.Durable = overwrite(r.Durable, e.Update.Entries)
		if e.Update.SetHardState {
			r.Hard = e.Update.HardState
		}
		if !r.Alive { // FinishInstall writes while the node is down
			r.View = append(r.View[:0:0], r.Durable...)
		}
	case EventApply:
		r.Applied = e.Entry.Index
	case EventInstalled:
		r.WasApplied, r.Applied = r.Applied, e.Snapshot.Index
	case EventMembership:
		if e.Err == nil {
			r.Membership = e.Membership
		}
	default:
		m.observeLoss(r, e)
	}
}

// observeLoss brings the model up to date with the loss of a disk or a node, and with what follows.
func (m *Model) observeLoss(r *Replica, e *Event) {
	switch e.Kind {
	case eventWipe:
		r.wiped = true
	case eventRebuild:
		*r = Replica{
			Starts:    r.Starts,
			since:     e.Index,
			sinceTerm: Log(m.Committed).At(e.Index).Term,
			former:    append(r.former, formerReplica{durable: r.Durable, replacedAt: e.Index}),
		}
	case eventGiveUp:
		r.givenUp = true
	case eventRescue:
		if m.rescues == nil {
			m.rescues = map[ballot][]wire.NodeID{}
		}
		m.rescues[ballot{e.Node, e.Term}] = m.survivors()
	case eventDiscard:
		m.Committed = m.Committed[:e.Index]
		m.CommittedIn = m.CommittedIn[:e.Index]
	}
}

// afterReset returns the log l as it is after the reset in u, or unchanged if u has none. A reset
// replaces the log with a snapshot that ends at u.ResetTo. A snapshot holds only committed entries,
// so the result has the committed entries up to that index.
func (m *Model) afterReset(l Log, u *wire.LogUpdate) Log {
	if u.ResetTo == 0 {
		return l
	}
	return append(l[:0:0], m.Committed[:min(u.ResetTo, m.MaxCommit())]...)
}

// overwrite returns l with entries written at their indexes. Anything that l had from the first of
// those indexes on is dropped. If the entries would leave a gap, which the disk refuses anyway, l
// stays as it is.
func overwrite(l Log, entries []wire.Entry) Log {
	if len(entries) == 0 || entries[0].Index == 0 || entries[0].Index > l.Last()+1 {
		return l
	}
	l = l[:entries[0].Index-1]
	for i := range entries {
		l = append(l, fingerprintOf(&entries[i]))
	}
	return l
}

func fingerprintOf(e *wire.Entry) Mark {
	h := fnv.New64a()
	h.Write(e.Data)
	return Mark{Term: e.Term, Kind: e.Kind, Sum: h.Sum64()}
}
