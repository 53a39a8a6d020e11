package main

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	etcd "go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// theirs is one node of the reference implementation, etcd's raft, with its simulated disk. The
// program runs our core and the reference through the same steps, and compares the two "sides".
// theirs wraps the reference's RawNode, and is also that RawNode's Storage.
//
// It uses asynchronous storage writes, since our core works that way. The RawNode asks for a write
// with a MsgStorageAppend, which carries the responses to send once the write is durable. write
// queues that message in pending, with the number of the simulation's step. sync later makes it
// durable, and sends the responses. A crash loses the pending writes.
//
// The embedded replicaLog (replica.go) holds the log in our types, for the comparison. The field
// disk holds the durable entries again in the reference's types, with entry i at [i-1].
//
// A departure is a deliberate difference between our core and the reference (see departures.go).
// This file makes the reference behave like our core in two of them, and counts each use with
// countDeparture.
type theirs struct {
	replicaLog
	id      wire.NodeID
	node    *etcd.RawNode
	disk    []*pb.Entry // the durable log, in the reference's types
	conf    *pb.ConfState
	applied wire.Index
	// confBefore is the membership from before the oldest installed snapshot that is not durable
	// yet. A crash goes back to it.
	confBefore     *pb.ConfState
	pending        []theirWrite
	countDeparture func(departure)
}

// theirWrite is one MsgStorageAppend on its way to the disk.
type theirWrite struct {
	stepNum int
	message *pb.Message
	entries []wire.Entry // the message's entries, in our types
	// held has the vote requests that wait for this write. Our core holds its requests back until
	// the candidate's own vote is durable, so the reference is made to do the same
	// (depVoteRequestHeld).
	held []*pb.Message
}

func newTheirs(
	id wire.NodeID,
	initial wire.Membership,
	committedUpTo func(wire.Index) []wire.Entry,
	countDeparture func(departure),
) *theirs {
	conf := &pb.ConfState{Voters: ids[uint64](initial.Voters)}
	return &theirs{
		replicaLog:     newReplicaLog(committedUpTo),
		id:             id,
		conf:           conf,
		countDeparture: countDeparture,
	}
}

// start creates a RawNode from the durable state. commit is a commit index that is durable both
// here and at our core, so that the two sides start alike.
func (t *theirs) start(commit wire.Index) {
	t.hard.Commit = max(commit, t.applied)
	node, err := etcd.NewRawNode(&etcd.Config{
		ID:                        uint64(t.id),
		ElectionTick:              electionTicks,
		HeartbeatTick:             1,
		Storage:                   t,
		Applied:                   uint64(t.applied),
		AsyncStorageWrites:        true,
		MaxSizePerMsg:             math.MaxUint64,
		MaxCommittedSizePerReady:  math.MaxUint64,
		MaxInflightMsgs:           raft.DefaultMaxInflightMessages,
		CheckQuorum:               true,
		PreVote:                   true,
		StepDownOnRemoval:         true,
		DisableProposalForwarding: true,
		Logger:                    quietLogger{},
	})
	must(err)
	t.node = node
}

// crash drops all writes that are not durable.
func (t *theirs) crash() {
	if t.pendingResets > 0 {
		t.conf = t.confBefore
	}
	t.applied = t.replicaLog.crash(t.applied)
	t.pending = nil
}

// InitialState returns the durable state. With the five methods below it implements etcd.Storage.
func (t *theirs) InitialState() (*pb.HardState, *pb.ConfState, error) {
	h := &pb.HardState{
		Term:   new(uint64(t.hard.Term)),
		Vote:   new(uint64(t.hard.Vote)),
		Commit: new(uint64(t.hard.Commit)),
	}
	return h, t.conf, nil
}

// Entries returns durable entries.
func (t *theirs) Entries(lo, hi, _ uint64) ([]*pb.Entry, error) {
	switch {
	case lo < uint64(t.first):
		return nil, etcd.ErrCompacted
	case hi > uint64(len(t.disk))+1:
		return nil, etcd.ErrUnavailable
	}
	return t.disk[lo-1 : hi-1 : hi-1], nil
}

// Term returns the term of a durable entry.
func (t *theirs) Term(i uint64) (uint64, error) {
	switch {
	case i+1 < uint64(t.first):
		return 0, etcd.ErrCompacted
	case i > uint64(len(t.durable)):
		return 0, etcd.ErrUnavailable
	}
	return uint64(termAt(t.durable, wire.Index(i))), nil
}

// LastIndex returns the last index of the durable log.
func (t *theirs) LastIndex() (uint64, error) { return uint64(len(t.durable)), nil }

// FirstIndex returns the first index of the durable log.
func (t *theirs) FirstIndex() (uint64, error) { return uint64(t.first), nil }

// Snapshot returns the newest snapshot stored.
func (t *theirs) Snapshot() (*pb.Snapshot, error) {
	if t.snap.Index == 0 {
		return nil, etcd.ErrSnapshotTemporarilyUnavailable
	}
	return snapshotToTheirs(&t.snap), nil
}

// drain handles every Ready of the node, and collects its messages and read results in out.
func (t *theirs) drain(stepNum int, out *output) {
	for t.node.HasReady() {
		rd := t.node.Ready()
		for _, r := range rd.ReadStates {
			out.readResults = append(out.readResults, readResult{
				read:  binary.LittleEndian.Uint64(r.RequestCtx),
				index: wire.Index(r.Index),
			})
		}

		var votes []*pb.Message
		for _, m := range rd.Messages {
			switch m.GetType() {
			case pb.MsgStorageAppend:
				t.write(stepNum, m, out)
			case pb.MsgStorageApply:
				t.apply(m)
			case pb.MsgVote:
				votes = append(votes, m)
			default:
				t.send(m, out)
			}
		}
		t.hold(votes, out)
	}
}

// send adds a message to out. A message to the node itself is delivered immediately.
func (t *theirs) send(m *pb.Message, out *output) {
	if m.GetTo() == uint64(t.id) {
		t.step(m)
		return
	}
	out.messages = append(out.messages, fromTheirs(m))
}

// hold delays vote requests until all pending writes are durable.
func (t *theirs) hold(votes []*pb.Message, out *output) {
	if n := len(t.pending); n > 0 {
		t.pending[n-1].held = append(t.pending[n-1].held, votes...)
		for range votes {
			t.countDeparture(depVoteRequestHeld)
		}
		return
	}
	for _, m := range votes {
		t.send(m, out)
	}
}

// write queues a MsgStorageAppend. Its responses wait for the disk, except for replies to
// pre-votes, including the node's own. Those promise nothing, so they are sent immediately.
func (t *theirs) write(stepNum int, m *pb.Message, out *output) {
	if s := m.GetSnapshot(); s != nil {
		snap := snapshotFromTheirs(s)
		if t.pendingResets == 0 {
			t.confBefore = t.conf
		}
		t.replicaLog.beginReset(&snap, t.applied)
		t.applied, t.conf = snap.Index, s.GetMetadata().GetConfState()
	}

	entries := entriesFromTheirs(m.GetEntries())
	t.replicaLog.write(entries)
	// kept starts empty and without capacity, so appending to it does not overwrite m.Responses.
	kept := m.Responses[:0:0]
	for _, r := range m.GetResponses() {
		if r.GetType() == pb.MsgPreVoteResp {
			t.send(r, out)
		} else {
			kept = append(kept, r)
		}
	}
	m.Responses = kept
	t.pending = append(t.pending, theirWrite{stepNum: stepNum, message: m, entries: entries})
}

// apply handles a MsgStorageApply: it applies the entries, and tells the node that it has.
func (t *theirs) apply(m *pb.Message) {
	for _, e := range m.GetEntries() {
		if e.GetType() == pb.EntryConfChangeV2 {
			t.applyChange(readTheirChange(e))
		}
		t.applied = wire.Index(e.GetIndex())
	}
	for _, r := range m.GetResponses() {
		t.step(r)
	}
}

// applyChange makes a set of membership changes take effect. The reference enters a joint
// configuration for every set of several changes. Our core does so only if the set adds or removes
// more than one voter (depSimpleSet). So where our core would not, the reference is given the
// changes one by one.
func (t *theirs) applyChange(cc *pb.ConfChangeV2) {
	changes := cc.GetChanges()
	// Count the changes that add or remove a voter. ConfChangeAddNode makes a node a voter, and
	// every other type leaves it without a vote.
	moved := 0
	for _, ch := range changes {
		voter := slices.Contains(t.conf.GetVoters(), ch.GetNodeId())
		if voter != (ch.GetType() == pb.ConfChangeAddNode) {
			moved++
		}
	}
	if len(changes) < 2 || moved > 1 {
		t.conf = t.node.ApplyConfChange(cc)
		return
	}
	t.countDeparture(depSimpleSet)
	for i := range changes {
		t.conf = t.node.ApplyConfChange(&pb.ConfChangeV2{Changes: changes[i : i+1]})
	}
}

// sync makes all writes up to step stepNum durable and delivers what waited for them.
func (t *theirs) sync(stepNum int, out *output) {
	for len(t.pending) > 0 && t.pending[0].stepNum <= stepNum {
		w := t.pending[0]
		t.pending = t.pending[1:]
		// The message has a term only if it writes a new hard state.
		if w.message.Term != nil {
			t.hard = wire.HardState{
				Term:   wire.Term(w.message.GetTerm()),
				Vote:   wire.NodeID(w.message.GetVote()),
				Commit: wire.Index(w.message.GetCommit()),
			}
		}

		if s := w.message.GetSnapshot(); s != nil {
			snap := snapshotFromTheirs(s)
			t.replicaLog.finishReset(&snap)
			t.disk = make([]*pb.Entry, snap.Index) // entries below the snapshot are never read
		}
		if len(w.entries) > 0 {
			t.durable = overwrite(t.durable, w.entries)
			keep := int(w.entries[0].Index) - 1
			if keep < len(t.disk) {
				// Force a new array, because slices that Entries has returned must not change.
				t.disk = t.disk[:keep:keep]
			}
			t.disk = append(t.disk, w.message.GetEntries()...)
		}
		for _, m := range append(w.held, w.message.GetResponses()...) {
			t.send(m, out)
		}
	}
}

// step gives the node a message. The reference refuses replies from unknown nodes, which our core
// ignores, so that error is expected.
func (t *theirs) step(m *pb.Message) {
	if err := t.node.Step(m); err != nil && err != etcd.ErrStepPeerNotFound {
		panic(fmt.Errorf("the reference refuses %s: %w", m, err))
	}
}

var ourRoles = [...]raft.Role{
	etcd.StateFollower: raft.Follower, etcd.StatePreCandidate: raft.PreCandidate,
	etcd.StateCandidate: raft.Candidate, etcd.StateLeader: raft.Leader,
}

// state returns the node's state in the form in which the two sides are compared.
func (t *theirs) state() state {
	b := t.node.BasicStatus()
	s := state{
		role:       ourRoles[b.RaftState],
		term:       wire.Term(b.GetTerm()),
		vote:       wire.NodeID(b.GetVote()),
		lead:       wire.NodeID(b.Lead),
		commit:     wire.Index(b.GetCommit()),
		applied:    t.applied,
		transferee: wire.NodeID(b.LeadTransferee),
	}
	s.voters = setOf(t.conf.GetVoters())
	s.learners = setOf(t.conf.GetLearners())
	s.outgoing = setOf(t.conf.GetVotersOutgoing())
	s.demoted = setOf(t.conf.GetLearnersNext())
	if s.role == raft.Leader {
		t.node.WithProgress(func(id uint64, _ etcd.ProgressType, pr tracker.Progress) {
			if id == uint64(t.id) {
				return
			}
			s.match[id] = wire.Index(pr.Match)
			if pr.State == tracker.StateReplicate {
				s.next[id] = wire.Index(pr.Next)
			}
		})
	}
	return s
}

// quietLogger is a logger for the reference that prints nothing. Its Fatal and Panic methods panic,
// because the reference expects them not to return.
type quietLogger struct{}

func (quietLogger) Debug(...any)            {}
func (quietLogger) Debugf(string, ...any)   {}
func (quietLogger) Error(...any)            {}
func (quietLogger) Errorf(string, ...any)   {}
func (quietLogger) Info(...any)             {}
func (quietLogger) Infof(string, ...any)    {}
func (quietLogger) Warning(...any)          {}
func (quietLogger) Warningf(string, ...any) {}
func (quietLogger) Fatal(v ...any)          { panic(fmt.Sprint(v...)) }
func (quietLogger) Fatalf(f string, v ...any) {
	panic(fmt.Sprintf(f, v...))
}
func (quietLogger) Panic(v ...any)            { panic(fmt.Sprint(v...)) }
func (quietLogger) Panicf(f string, v ...any) { panic(fmt.Sprintf(f, v...)) }
