package raft

import (
	"errors"

	"flotilla/raft/progress"
	"flotilla/raft/wire"
)

// replicate sends every follower the entries that it lacks. It runs each time that the core's
// caller collects the pending work (a Ready), and only if something may have to be sent. So
// all proposals since the last Ready travel in one append, and nothing is sent twice.
//
// What a follower is sent depends on its state (progress.Follower):
//
//   - In Probe, the leader does not know up to where their logs agree. It sends one append, the
//     probe, and waits for the reply. After a refusal, nextProbe goes further back.
//   - In Replicate, the leader sends appends without waiting. The follower's window limits how much
//     may be unacknowledged.
//   - In Snapshot, the follower needs entries that are compacted, and gets no appends.
//
// A follower's Match is the last index that its log is known to share with the leader's, and its
// Next is the next index to send.
func (c *Core) replicate() {
	if !c.lead.sendPending {
		return
	}
	c.lead.sendPending = false
	for i := range c.lead.followers {
		c.replicateTo(&c.lead.followers[i])
		if c.err != nil {
			return
		}
	}
}

// replicateTo sends f a probe if one is due. Otherwise it sends as many appends as f's window
// allows, and then the commit index if f was not told it yet.
func (c *Core) replicateTo(f *progress.Follower) {
	switch {
	case f.Probing() && f.Again():
		// An earlier probe of this index got no answer. Repeat it without entries, because the
		// follower may have received the earlier entries and still be writing them to a slow disk.
		c.sendEmpty(f)
		return
	case f.Probing():
		c.sendAppend(f, f.Room()) // Room is the free space in the window, in bytes
		return
	}

	for f.State() == progress.Replicate && f.Next() <= c.log.last() {
		if maxBytes := f.Room(); maxBytes == 0 || !c.sendAppend(f, maxBytes) {
			return
		}
	}

	// Everything is sent. Send a commit notice if the follower holds committed or offered entries
	// beyond the last such index that it was sent (Told).
	if f.State() == progress.Replicate && f.Told() < min(c.committableBy(f), f.Next()-1) {
		notice := newMessage(f.Node(), wire.MsgAppend)
		// A commit notice is an empty append that needs no reply. It is marked as one only if the
		// follower has said that it accepts that (QuietNotices). Any other follower gets an
		// ordinary empty append.
		notice.SetCommitNotice(f.QuietNotices)
		c.sendEmptyAs(f, notice)
	}
}

// sendAppend sends f the entries from Next on, up to maxBytes of them but at least one. It reports
// whether it has sent an append. If not, the follower needs a snapshot or has no space in its
// window for the next entry.
func (c *Core) sendAppend(f *progress.Follower, maxBytes int) bool {
	prev := f.Next() - 1
	term, err := c.log.term(prev)
	if err != nil {
		c.handleLogReadError(f, err)
		return false
	}

	var entries []wire.Entry
	if prev < c.log.last() {
		entries, err = c.log.slice(nil, prev+1, c.log.last()+1, min(c.cfg.MaxAppendBytes, maxBytes))
		if err != nil {
			c.handleLogReadError(f, err)
			return false
		}
	}

	bytes := 0
	for i := range entries {
		bytes += entries[i].Size()
	}
	if bytes > maxBytes && f.Window().Messages() > 0 {
		return false // the entry is too large, so wait until nothing is in flight
	}

	last := prev + wire.Index(len(entries))
	m := newMessage(f.Node(), wire.MsgAppend)
	// Life counts how often the follower's node was removed from the group in this term. The reply
	// repeats the number, so that a reply from a replica that was removed meanwhile can be
	// recognized.
	m.Context = f.Life()
	m.Index, m.LogTerm = prev, term
	m.Entries = entries
	m.Commit = c.commit
	c.attachOffer(f, &m)
	c.send(m)
	f.Sent(last, bytes, min(c.committableBy(f), last))
	return true
}

// sendEmpty sends f an append without entries, at the probed index or after the last entry sent. It
// carries the commit index, and the reply shows whether f's log matches up to there.
func (c *Core) sendEmpty(f *progress.Follower) {
	c.sendEmptyAs(f, newMessage(f.Node(), wire.MsgAppend))
}

// sendEmptyAs is like sendEmpty, but fills in and sends the message m, in which the caller may have
// set a flag.
func (c *Core) sendEmptyAs(f *progress.Follower, m wire.Message) {
	prev := f.Next() - 1
	term, err := c.log.term(prev)
	if err != nil {
		c.handleLogReadError(f, err)
		return
	}
	m.Context = f.Life()
	m.Index, m.LogTerm = prev, term
	m.Commit = c.commit
	c.attachOffer(f, &m)
	c.send(m)
	f.Sent(prev, 0, min(c.committableBy(f), prev))
}

// handleLogReadError handles a failed read of the entries for f. If they are compacted, f needs a
// snapshot. Any other error stops the core.
func (c *Core) handleLogReadError(f *progress.Follower, err error) {
	if !errors.Is(err, wire.ErrCompacted) {
		c.fail(err)
		return
	}
	f.NeedsSnapshot()
	c.needSnapshot(f.Node())
}

// handleAppendReply handles a follower's acknowledgement or refusal of an append of this term.
func (c *Core) handleAppendReply(m wire.Message) error {
	f := c.lead.follower(m.From)
	if f == nil || m.Context != f.Life() {
		return nil // a removed replica's reply says nothing about its replacement
	}
	if !m.Refused() && m.Index > c.log.last() {
		// The follower acknowledges entries that this leader lacks. That can be innocent if this
		// leader has been deposed without knowing it. A follower acknowledges all that it knows to
		// be committed, and a pre-vote can tell it of a later leader's commits without raising its
		// term. So the reply counts as proof that the logs have diverged only once this leader has
		// committed an entry of its own term, which begins at termStart.
		const what = "acknowledges what was never sent"
		if c.commit < c.lead.termStart {
			return refuse(&m, ErrMalformed, what)
		}
		return diverged(&m, ErrMalformed, what)
	}

	f.Heard()
	c.lead.sendPending = true
	if m.Refused() {
		return c.nextProbe(f, &m)
	}

	f.QuietNotices = m.AcceptsCommitNotices()
	if f.State() == progress.Snapshot {
		c.leaveSnapshot(f, m.Index)
	}
	if f.Acked(m.Index) {
		// Match has risen, so more may be committed. Normally only voters count, but in a rescue,
		// which recovers a group that has lost its majority (rescue.go), learners count towards the
		// quorum too. Also, a transfer of the leadership to f may have waited for this.
		if f.Kind() == voter || c.rescue != nil {
			c.advanceCommit()
		}
		c.continueTransfer(f)
	}
	return nil
}

// nextProbe chooses the next probe after a refusal. In the refusal m, Index is the refused probe.
// Hint and HintTerm are the index and term of the follower's last entry that may still agree with
// this log. The next probe is the last entry here whose index and term are not above those. It
// never goes below the follower's match index.
func (c *Core) nextProbe(f *progress.Follower, m *wire.Message) error {
	if m.Index == 0 {
		return refuse(m, ErrMalformed, "refuses the beginning of the log")
	}
	next, err := c.lastPossibleMatch(f, m)
	if err != nil {
		c.fail(err)
		return nil
	}
	f.Refused(m.Index, next)
	return nil
}

// lastPossibleMatch returns the highest index at which f's log may still agree with this one, given
// the refusal m. An error means that this log cannot be trusted.
func (c *Core) lastPossibleMatch(f *progress.Follower, m *wire.Message) (wire.Index, error) {
	// lo is the last index at which the logs are known to agree, or the index just before this
	// log's first entry if that is higher. The logs cannot agree beyond hi.
	lo := max(f.Match(), c.log.first()-1)
	hi := min(m.Hint, m.Index-1, c.log.last())
	if hi <= lo {
		// If hi lies before the log's start, the next probe finds that a snapshot is needed.
		return hi, nil
	}

	at, _, err := c.log.lastWithTermAtMost(lo, hi, m.HintTerm)
	switch {
	case err == nil:
		return at, nil
	case isBenignReadError(err):
		return lo, nil
	}
	return 0, err
}

// caughtUp reports whether f is a learner that is ready to become a voter. It must hold nearly the
// whole log, including an entry of this term. It must also have been heard from within the last
// election timeout (Quiet counts the ticks since then).
func (c *Core) caughtUp(f *progress.Follower) bool {
	return f.Kind() == learner && f.State() == progress.Replicate && f.Match() >= c.lead.termStart &&
		c.isNearlyCaughtUp(f) && f.Quiet() < c.cfg.ElectionTicks
}

// isNearlyCaughtUp reports whether f lacks at most the last promotableDistance entries, or has all
// that was committed a moment ago (recentCommit, which is 0 if unknown). The second rule lets a
// learner catch up with a busy group, whose log grows by more than that distance during one sync.
func (c *Core) isNearlyCaughtUp(f *progress.Follower) bool {
	return f.Match()+promotableDistance >= c.log.last() || (c.lead.recentCommit != 0 && f.Match() >= c.lead.recentCommit)
}

// Unreachable tells the core that messages to peer could not be sent. A leader then sends that peer
// only heartbeats until it hears from it again, and starts over with a probe.
func (c *Core) Unreachable(peer wire.NodeID) {
	// A sleeping leader has no appends in flight, so none can have been lost.
	if f := c.lead.follower(peer); f != nil && !c.asleep {
		f.Lost()
		c.abortTransferTo(peer)
	}
}

// Unsent tells the core that the append m did not fit into the queue to its receiver, and that no
// later append to that peer was sent either. Earlier ones are still under way. A leader sends the
// entries again as those are acknowledged.
func (c *Core) Unsent(m *wire.Message) {
	if f := c.lead.follower(m.To); f != nil && m.Term == c.term {
		f.Unsent(m.Index)
	}
}
