package raft

import (
	"errors"
	"fmt"

	"flotilla/raft/progress"
	"flotilla/raft/wire"
)

// The errors that SendSnapshot returns.
var (
	// ErrNoSnapshotNeeded says that the follower no longer needs a snapshot, or is not a member.
	ErrNoSnapshotNeeded = errors.New("follower needs no snapshot")
	// ErrSnapshotUnderWay says that a snapshot is already being sent to the follower.
	ErrSnapshotUnderWay = errors.New("snapshot under way")
	// ErrSnapshotUseless says that the snapshot ends before the log begins, or does not match
	// the log.
	ErrSnapshotUseless = errors.New("snapshot does not reach the log")
)

// This file is the leader's side of a snapshot transfer; install.go is the follower's. A follower
// needs a snapshot if the next entry that it lacks has been compacted out of the leader's log. The
// leader then tracks it in the state progress.Snapshot. The core never sees a snapshot's data. The
// host, which is the code that drives the core, sends the data, in one transfer per follower at
// a time:
//
//	Ready.NeedSnapshot  names the follower; the host picks or makes a snapshot
//	SendSnapshot        returns the message that precedes the data; the receiver gives it to
//	                    Step (install.go)
//	ReportSnapshot      tells the core of progress, completion or failure
//	AwaitsSnapshot      tells the host whether to go on
//
// For each follower f, f.Sending is the index of the snapshot on its way, or 0 if there is no
// transfer. f.Silent counts the ticks since the host last reported on that transfer.
//
// The host's reports never end the state progress.Snapshot. Only the follower does, by an
// acknowledgement or by the commit index in a heartbeat reply. So a lost, late or wrong report
// costs time but no data. The leader does not try an append after SnapshotSent either: a follower
// that is still installing would refuse it, and be sent the same snapshot again.

// SnapshotNeed is a follower that needs a snapshot, in Ready.NeedSnapshot.
type SnapshotNeed struct {
	Node wire.NodeID
	// Term is the leader's term. Pass it to ReportSnapshot and AwaitsSnapshot.
	Term wire.Term
	// Index is the lowest snapshot index that the log can continue from.
	Index wire.Index
}

// SnapshotReport is the state of a transfer, as the host reports it.
type SnapshotReport uint8

// The values of SnapshotReport.
const (
	// SnapshotProgress says that the transfer still moves.
	SnapshotProgress SnapshotReport = iota + 1
	// SnapshotSent says that the receiver holds all of the snapshot, and has yet to install and
	// acknowledge it.
	SnapshotSent
	// SnapshotFailed says that the transfer has ended and will not be continued. The follower is
	// listed in Ready.NeedSnapshot again within an election timeout, unless it has stopped
	// responding.
	SnapshotFailed
)

// SendSnapshot records that the host begins to send s to the follower n. It returns the message
// that the host must send with the data.
//
// It fails with ErrNoSnapshotNeeded, ErrSnapshotUnderWay or ErrSnapshotUseless, or with a
// *wire.Error if this node does not lead. A call that fails changes nothing.
func (c *Core) SendSnapshot(n wire.NodeID, s wire.Snapshot) (wire.Message, error) {
	if c.err != nil || c.role != Leader {
		return wire.Message{}, fmt.Errorf("send snapshot %d to node %d: %w", s.Index, n, c.notLeader())
	}
	if err := c.sendable(n, &s); err != nil {
		return wire.Message{}, fmt.Errorf("send snapshot %d to node %d: %w", s.Index, n, err)
	}
	c.lead.follower(n).SendsSnapshot(s.Index)
	m := newMessage(n, wire.MsgSnapshot)
	m.Group = c.group
	m.From = c.self
	m.Term = c.term
	m.Index, m.LogTerm = s.Index, s.Term
	// Life counts how often n was removed from the group in this term. The reply carries the number
	// back, so the leader can ignore a reply from a replica that has since been replaced.
	m.Context = c.lead.follower(n).Life()
	return m, nil
}

// sendable returns nil if s can be sent to n now, and otherwise an error that says why not.
func (c *Core) sendable(n wire.NodeID, s *wire.Snapshot) error {
	f := c.lead.follower(n)
	switch {
	case f == nil || f.State() != progress.Snapshot:
		return ErrNoSnapshotNeeded
	case c.isSendingSnapshot(f):
		return ErrSnapshotUnderWay
	case s.Index+1 < c.log.first() || s.Index > c.apply.applied:
		return ErrSnapshotUseless
	}
	if term, err := c.log.term(s.Index); err != nil || term != s.Term {
		return ErrSnapshotUseless
	}
	return nil
}

// ReportSnapshot records the state of the transfer to n that began in term. It is ignored unless
// AwaitsSnapshot is true.
func (c *Core) ReportSnapshot(n wire.NodeID, term wire.Term, r SnapshotReport) {
	if !c.AwaitsSnapshot(n, term) {
		return
	}
	switch f := c.lead.follower(n); r {
	case SnapshotProgress, SnapshotSent:
		f.SnapshotMoves()
	case SnapshotFailed:
		f.SnapshotEnds()
	}
}

// AwaitsSnapshot reports whether the transfer to n that began in term is still useful. It is false
// once this node no longer leads that term, or n has caught up, left the group, or stopped
// responding after a failed transfer. The host then releases the stream and the log kept for it.
// Until then it may resume a failed transfer.
func (c *Core) AwaitsSnapshot(n wire.NodeID, term wire.Term) bool {
	if c.err != nil || c.role != Leader || term != c.term {
		return false
	}
	f := c.lead.follower(n)
	// The follower must still need a snapshot. If no transfer is in progress, it must also have
	// been heard from within an election timeout.
	return f != nil && f.State() == progress.Snapshot && (f.Sending() != 0 || !c.isInactive(f))
}

// needSnapshot lists n in the next Ready.NeedSnapshot. It also gives up a transfer of the
// leadership to n, which is too far behind to lead.
func (c *Core) needSnapshot(n wire.NodeID) {
	c.abortTransferTo(n)
	need := SnapshotNeed{Node: n, Term: c.term, Index: c.log.first() - 1}
	for i := range c.lead.snapshotNeeds {
		if c.lead.snapshotNeeds[i].Node == n {
			c.lead.snapshotNeeds[i] = need
			return
		}
	}
	c.lead.snapshotNeeds = append(c.lead.snapshotNeeds, need)
}

// repeatSnapshotNeeds lists again the responsive followers that need a snapshot and have no
// transfer in progress.
func (c *Core) repeatSnapshotNeeds() {
	for i := range c.lead.followers {
		f := &c.lead.followers[i]
		if f.State() == progress.Snapshot && !c.isInactive(f) && !c.isSendingSnapshot(f) {
			c.needSnapshot(f.Node())
		}
	}
}

// isSendingSnapshot reports whether a transfer to f is in progress. After snapshotTimeout election
// timeouts without a report it is false, so that a new transfer may start. AwaitsSnapshot stays
// true for the old transfer even then, because the follower may just be slow.
func (c *Core) isSendingSnapshot(f *progress.Follower) bool {
	return f.Sending() != 0 && f.Silent() < snapshotTimeout*c.cfg.ElectionTicks
}

// leaveSnapshot is called when f, which needs a snapshot, reports that it has the leader's log up
// to index i. If the leader still has the entries after i, normal replication resumes. Either the
// snapshot has arrived, or it is not needed any more.
func (c *Core) leaveSnapshot(f *progress.Follower, i wire.Index) {
	if i+1 >= c.log.first() {
		f.Restored(i)
		c.lead.sendPending = true
	} else if f.Sending() != 0 && i >= f.Sending() {
		// The snapshot has arrived, but our log has been compacted beyond it. Stop waiting for it.
		f.SnapshotEnds()
	}
}
