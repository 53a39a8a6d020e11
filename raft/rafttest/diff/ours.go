package main

import (
	"fmt"

	"flotilla/raft"
	"flotilla/raft/progress"
	"flotilla/raft/wire"
)

// ours is one side of a simulated node. This program compares two implementations of Raft, so each
// node runs twice on the same inputs: with flotilla's core (ours) and with etcd's raft (the type
// theirs). ours holds the core and a simulated disk. It carries out what the core asks for, and is
// also the core's LogReader.
//
// After each input, drain handles all that the core has ready. A write that the core asks for goes
// into pending, and into the slice log. It reaches the slice durable, the log on the disk, only
// when the simulation calls sync. A crash before that loses it.
//
// The embedded replicaLog holds log and durable, and also:
//
//   - first, the first index that the core may read. Compaction only raises first. Both slices keep
//     every entry from index 1 on, with entry i at [i-1].
//   - hard, the term and vote on the disk.
//   - snap, the newest stored snapshot.
type ours struct {
	replicaLog
	id         wire.NodeID
	seed       uint64
	core       *raft.Core
	membership wire.Membership // the membership that is stored on the disk
	// applied is the state machine's applied index. It survives a crash without a sync, unless it
	// stems from a snapshot that is not durable yet.
	applied   wire.Index
	pending   []ourWrite
	ready     raft.Ready
	installed wire.Snapshot // the snapshot that was installed last
}

// maxTurns bounds how many Readys in a row a core may produce without new input. A core that
// produces more is spinning.
const maxTurns = 1000

// ourWrite is one update on its way to the disk. stepNum is the step of the simulation in which the
// core asked for it, and token is what Core.Persisted is told once it is durable.
type ourWrite struct {
	stepNum int
	token   raft.Token
	update  wire.LogUpdate
	snap    wire.Snapshot // the snapshot to which the update resets the log, if any
}

// start creates a core from the state on the disk. Each start uses a new random seed.
func (o *ours) start() {
	o.seed++
	core, err := raft.New(raft.Config{
		Group: group, Self: o.id, ElectionTicks: electionTicks, HeartbeatTicks: 1, Seed: o.seed,
		Log: o, HardState: o.hard, Membership: o.membership, Applied: o.applied,
	})
	must(err)
	o.core = core
}

// crash discards the writes that are not durable yet.
func (o *ours) crash() {
	o.applied = o.replicaLog.crash(o.applied)
	o.pending = nil
}

// Bounds returns the range of the durable log. With Term and Entries it implements raft.LogReader.
func (o *ours) Bounds() (first, last wire.Index) { return o.first, wire.Index(len(o.durable)) }

// Term returns the term of a durable entry.
func (o *ours) Term(i wire.Index) (wire.Term, error) {
	switch {
	case i+1 < o.first:
		return 0, wire.ErrCompacted
	case int(i) > len(o.durable):
		return 0, wire.ErrUnavailable
	}
	return termAt(o.durable, i), nil
}

// Entries returns durable entries.
func (o *ours) Entries(dst []wire.Entry, lo, hi wire.Index, _ int) ([]wire.Entry, error) {
	switch {
	case lo < o.first:
		return dst, wire.ErrCompacted
	case int(hi) > len(o.durable)+1:
		return dst, wire.ErrUnavailable
	}
	return append(dst, o.durable[lo-1:hi-1]...), nil
}

// drain handles every Ready of the core, and collects its messages and read results in out.
// Committed entries are applied immediately. Writes stay pending until sync.
func (o *ours) drain(stepNum int, out *output) {
	for turns := 0; o.core.HasReady(); turns++ {
		if turns == maxTurns {
			panic(fmt.Sprintf("ours still has something ready after %d turns", turns))
		}
		o.core.Ready(&o.ready)
		rd := &o.ready
		collectOutput(rd, out)
		for _, need := range rd.NeedSnapshot {
			o.send(need.Node, out)
		}
		// A Ready has a token only if it asks for a write.
		if rd.Token != 0 {
			o.queueWrite(stepNum, rd)
		}
		o.apply(rd.Committed)
	}
	must(o.core.Err())
}

// collectOutput adds the messages and the read results of rd to out.
func collectOutput(rd *raft.Ready, out *output) {
	for i := range rd.Messages {
		m := &rd.Messages[i]
		common := fromOurs(m)
		if m.Type == wire.MsgReadIndex || m.Type == wire.MsgReadIndexReply {
			// Context is the number that our core has given to the read. translateReadIDs later
			// replaces it by the simulation's number for the read, which is the same on both sides.
			common.read = m.Context
		}
		out.messages = append(out.messages, common)
	}
	for _, r := range rd.Reads {
		out.readResults = append(out.readResults, readResult{
			read:    r.Context,
			index:   r.Index,
			refused: r.Err != nil,
		})
	}
}

// queueWrite adds the update of rd to the pending writes, and to the log that includes them.
func (o *ours) queueWrite(stepNum int, rd *raft.Ready) {
	w := ourWrite{stepNum: stepNum, token: rd.Token, update: rd.Update}
	// If ResetTo is set, the write replaces the log by the snapshot that was just installed.
	if rd.Update.ResetTo != 0 {
		w.snap = o.installed
		o.replicaLog.beginReset(&o.installed, o.applied)
		o.applied = max(o.applied, rd.Update.ResetTo)
	}
	o.pending = append(o.pending, w)
	o.replicaLog.write(rd.Update.Entries)
}

// send sends the newest snapshot to a follower.
func (o *ours) send(n wire.NodeID, out *output) {
	m, err := o.core.SendSnapshot(n, o.snap)
	must(err)
	c := fromOurs(&m)
	c.snap = o.snap
	out.messages = append(out.messages, c)
}

// install installs a snapshot that came with a message, if the core wants it, and reports whether
// it did.
func (o *ours) install(s wire.Snapshot) bool {
	if !o.core.WantsSnapshot(s.Index) {
		return false
	}
	must(o.core.BeginInstall(s))
	o.installed = s
	o.core.Installed()
	return true
}

func (o *ours) apply(entries []wire.Entry) {
	for i := range entries {
		e := &entries[i]
		if e.Kind == wire.EntryChange {
			_, err := o.core.ApplyChange(*e)
			must(err)
		}
		o.applied = e.Index
		o.core.Applied(e.Index)
	}
}

// sync makes all writes up to step stepNum durable.
func (o *ours) sync(stepNum int) {
	n := 0
	for n < len(o.pending) && o.pending[n].stepNum <= stepNum {
		u := &o.pending[n].update
		if u.SetHardState {
			o.hard = u.HardState
		}
		if u.SetMembership {
			o.membership = u.Membership
		}
		if u.ResetTo != 0 {
			o.replicaLog.finishReset(&o.pending[n].snap)
		}
		o.first = max(o.first, u.CompactTo+1)
		o.durable = overwrite(o.durable, u.Entries)
		n++
	}

	if n == 0 {
		return
	}
	// Reporting the token of the last completed write covers the earlier writes too.
	token := o.pending[n-1].token
	o.pending = append(o.pending[:0], o.pending[n:]...)
	o.core.Persisted(token)
}

// state returns the values that are compared with the other side after each step.
func (o *ours) state() state {
	st := o.core.Status()
	s := state{
		role:       st.Role,
		term:       st.Term,
		vote:       st.Vote,
		lead:       st.Leader,
		commit:     st.Commit,
		applied:    o.applied,
		transferee: st.Transferee,
		voters:     setOf(st.Membership.Voters),
		learners:   setOf(st.Membership.Learners),
		outgoing:   setOf(st.Membership.Outgoing),
		demoted:    setOf(st.Membership.Demoted),
	}
	for i := range st.Followers {
		f := &st.Followers[i]
		s.match[f.Node] = f.Match
		if f.State == progress.Replicate {
			s.next[f.Node] = f.Next
		}
	}
	return s
}
