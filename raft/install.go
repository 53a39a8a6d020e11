package raft

import (
	"errors"
	"fmt"

	"flotilla/internal/util/assert"
	"flotilla/raft/membership"
	"flotilla/raft/wire"
)

// These errors are returned by BeginInstall.
var (
	// ErrSnapshotOld says that the replica or its log already holds everything in the snapshot.
	ErrSnapshotOld = errors.New("snapshot is not needed")
	// ErrInstalling says that another snapshot is being installed.
	ErrInstalling = errors.New("another snapshot is being installed")
	// ErrNotAnnounced says that no leader has announced a snapshot up to that index since the core
	// was created.
	ErrNotAnnounced = errors.New("snapshot was not announced")
)

// A replica that lacks entries which its leader has already discarded catches up from a snapshot.
// The core never sees the snapshot's data. The host, which is the code that drives the core,
// receives the data and has the state machine load it. The core decides whether the snapshot is
// needed, and afterwards moves its own log and indexes to it. Labels such as I18 name the
// invariants in doc.go.
//
// The steps of an install are these (snapshotstream/DESIGN.md has more):
//
//   1. The host passes the announcement to Step. That is the MsgSnapshot which precedes the data.
//      If the sender's term is old, or the replica lacks nothing, the next Ready has a reply.
//   2. The host calls WantsSnapshot, to ask whether the data is worth receiving.
//   3. When the data is verified and durable, the host calls BeginInstall. The core stops handing
//      out committed entries, and stops campaigning (I18).
//   4. The host applies or drops the entries that it has already got, and has the machine load
//      the data.
//   5. The host calls Installed, or AbandonInstall if the machine is unchanged. After Installed,
//      the next Update moves the log, the commit index and the membership to the snapshot. The
//      leader gets its acknowledgement once that Update is durable.
//
// A crash before that Update is durable leaves the log as it was. A machine that keeps its state on
// disk may then be ahead of the log. In that case the host applies the update from MoveTo before it
// calls New.

// install tracks a snapshot from its announcement until it is installed at this replica.
type install struct {
	// announced is the highest index of a snapshot that a leader has announced and that we lack.
	announced wire.Index
	// active says that snap is being installed.
	active bool
	snap   *wire.Snapshot
}

// handleSnapshot handles the leader's announcement of a snapshot. m.Index and m.LogTerm identify
// the snapshot's last entry, which is committed. If our acknowledgements were lost, we may hold
// that entry already. We then acknowledge it, and the leader need not send the data.
func (c *Core) handleSnapshot(m wire.Message) error {
	if err := c.recordLeader(&m); err != nil {
		return err
	}
	// m.Context counts how often the leader has removed this node from the group. Our replies
	// repeat that number, so that the leader can ignore the replies of an earlier replica on
	// this node.
	c.removalCount = m.Context
	if m.Index <= c.commit {
		if c.contradicts(m.Index, m.LogTerm) {
			return diverged(&m, ErrMalformed, differsFromCommitted)
		}
		c.acknowledge(m.From, c.commit)
		return nil
	}

	inLog, err := c.commitIfInLog(m.Index, m.LogTerm)
	switch {
	case err != nil:
		c.fail(err)
	case inLog:
		c.acknowledge(m.From, m.Index)
	default:
		c.install.announced = max(c.install.announced, m.Index)
	}
	return nil
}

// AnnounceCommitted is called instead of Step for a MsgSnapshot whose sender need not be the
// leader. A snapshot holds only committed entries, so a replica that has no leader can catch up
// from any other replica. The sender does not become its leader, and gets no reply.
//
// m.Term must be the sender's current term, which the replica adopts if it is higher. Otherwise the
// replica could go on following the leader of an earlier term. That leader may have other entries
// at the snapshot's indexes. When the replica acknowledged the snapshot, the leader would wrongly
// conclude that the replica holds those other entries.
//
// Errors are those of Step.
func (c *Core) AnnounceCommitted(m wire.Message) error {
	if c.err != nil {
		return c.err
	}
	if m.Type != wire.MsgSnapshot {
		return refuse(&m, ErrMalformed, "announces no snapshot")
	}
	// A valid message is ignored if this replica has a leader, or has committed that far already.
	if err := c.validateMessage(&m); err != nil || c.leader != wire.NoNode || m.Index <= c.commit {
		return err
	}

	c.Wake()
	if m.Term > c.term {
		c.becomeFollower(m.Term, wire.NoNode)
	}
	if inLog, err := c.commitIfInLog(m.Index, m.LogTerm); err != nil {
		c.fail(err)
	} else if !inLog {
		c.install.announced = max(c.install.announced, m.Index)
	}
	return c.err
}

// commitIfInLog is called when the entry of term t at index i is known to be committed. It reports
// whether our log holds that entry. If so, the log equals the leader's up to i, so c.verified,
// which records how far the two are known to be equal, rises to i. So does the commit index. Later
// entries stay.
func (c *Core) commitIfInLog(i wire.Index, t wire.Term) (bool, error) {
	inLog, err := c.log.matches(i, t)
	if err != nil || !inLog {
		return false, err
	}
	c.verified = max(c.verified, i)
	c.setCommit(max(c.commit, i))
	return true, nil
}

// WantsSnapshot reports whether the replica needs the data of a snapshot up to index i. It does if
// such a snapshot was announced, the replica has not committed that far, and no snapshot is being
// installed.
func (c *Core) WantsSnapshot(i wire.Index) bool {
	return c.err == nil && c.role != Leader && !c.install.active && i > c.commit && i <= c.install.announced
}

// BeginInstall tells the core that the data of s is complete and durable, and that the machine is
// about to load it. If it fails with ErrSnapshotOld, ErrInstalling, ErrNotAnnounced or
// ErrMalformed, no install has begun.
func (c *Core) BeginInstall(s wire.Snapshot) error {
	if err := c.installable(&s); err != nil {
		return fmt.Errorf("install snapshot %d of group %d: %w", s.Index, c.group, err)
	}
	c.install.active, c.install.snap = true, &s
	c.Wake()
	if c.role != Follower {
		c.setRole(Follower, wire.NoNode)
	}
	return nil
}

// installable returns why s cannot be installed now, or nil. If our log turns out to hold the last
// entry of s, it commits up to there instead.
func (c *Core) installable(s *wire.Snapshot) error {
	switch {
	case c.err != nil:
		return c.err
	case c.install.active:
		return ErrInstalling
	case c.role == Leader || s.Index <= c.commit:
		return ErrSnapshotOld
	case s.Index > c.install.announced:
		return ErrNotAnnounced
	case s.Term == 0 || s.Term > c.term || s.Membership.Index > s.Index || membership.Validate(&s.Membership) != nil:
		return ErrMalformed
	}

	inLog, err := c.commitIfInLog(s.Index, s.Term)
	switch {
	case err != nil:
		c.fail(err)
		return c.err
	case inLog:
		return ErrSnapshotOld
	}
	return nil
}

// AbandonInstall tells the core that the machine has not loaded the snapshot and is unchanged.
func (c *Core) AbandonInstall() { c.install.active, c.install.snap = false, nil }

// Installed tells the core that the machine holds the snapshot's state. If the log lacks the
// snapshot's last entry, the whole log is discarded. Otherwise the log stays. In either case the
// applied index moves to the snapshot's index, and the core adopts the snapshot's membership if
// that is newer.
func (c *Core) Installed() {
	assert.That(c.install.active, "I18: a snapshot is installed that was never begun")
	s := *c.install.snap
	// Clear the record of the install in progress, which is all that AbandonInstall does.
	c.AbandonInstall()
	if c.err != nil {
		return
	}

	assert.That(
		c.role != Leader && s.Index > c.apply.handedOut,
		"I18: a snapshot is installed behind what was handed out",
	)
	inLog, err := c.commitIfInLog(s.Index, s.Term)
	// The commit index may have risen during the install. If it has reached the snapshot, the log
	// must hold the snapshot's last entry.
	if err == nil && !inLog && s.Index <= c.commit {
		err = fmt.Errorf("%w: snapshot %d of term %d is not what is committed here", ErrInconsistent, s.Index, s.Term)
	}
	if err != nil {
		c.fail(err)
		return
	}
	if !inLog {
		c.resetLog(&s)
	}

	c.apply.skipTo(s.Index)
	if s.Membership.Index > c.membership.Index {
		c.setMembership(s.Membership)
	}
	if c.leader != wire.NoNode {
		c.acknowledge(c.leader, s.Index)
	}
}

// resetLog empties the log, so that it starts after s. Acknowledgements that still wait for a write
// are dropped, because they would confirm entries that are now discarded. A pending compaction is
// dropped too.
func (c *Core) resetLog(s *wire.Snapshot) {
	c.persist.drop((*wire.Message).IsAck)
	// Forget all membership changes of the discarded log.
	c.apply.forgetFrom(1)
	c.log.reset(s.Index, s.Term)
	c.setCommit(s.Index)
	c.verified = s.Index
	c.persist.membership = true // a reset always stores the membership, changed or not
	c.persist.compactTo = 0
}

// skipTo records that the state machine has loaded the state at index i, so that no entry up to i
// is left to hand out or to apply.
func (a *applyTracker) skipTo(i wire.Index) {
	assert.That(i >= a.handedOut, "I7: the state machine goes back")
	a.handedOut, a.applied = i, i
	a.batches, a.bytes = a.batches[:0], 0
	a.forgetThrough(i)
}

// MoveTo returns the update that empties a group's log and makes it begin after s. A host uses it
// at start if the machine has loaded s, but a crash has prevented that change of the log. term is
// that of the leader that announced s; hard is the stored hard state.
//
// Do not use it if the log holds the snapshot's last entry with the same term: later entries may
// have been acknowledged, and New accepts such a log. A log with another term at that index must be
// moved, however long it is.
func MoveTo(group wire.GroupID, hard wire.HardState, s wire.Snapshot, term wire.Term) wire.LogUpdate {
	if term > hard.Term {
		hard = wire.HardState{Term: term, Commit: hard.Commit}
	}
	hard.Commit = max(hard.Commit, s.Index)
	return wire.LogUpdate{
		Group:         group,
		SetHardState:  true,
		HardState:     hard,
		ResetTo:       s.Index,
		ResetTerm:     s.Term,
		SetMembership: true,
		Membership:    s.Membership,
	}
}
