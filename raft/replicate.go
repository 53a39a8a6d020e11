package raft

import (
	"errors"

	"flotilla/raft/progress"
	"flotilla/raft/wire"
)

// replicate sends every follower what it lacks, as far as its window allows. It runs once per
// Ready: all proposals of a turn travel in one append, and nothing is sent twice.
func (c *Core) replicate() {
	if !c.lead.dirty {
		return
	}
	c.lead.dirty = false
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
		// The first probe got no answer. Repeat it without entries, because the first one's entries
		// may still be waiting for a slow disk.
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

	// Everything is sent. Send a commit notice if the follower holds committed entries beyond the
	// last commit index that it was sent (Told).
	if f.State() == progress.Replicate && f.Told() < min(c.commit, f.Next()-1) {
		notice := newMessage(f.Node(), wire.MsgAppend)
		// A commit notice is an empty append that needs no reply. Only a follower that has said
		// that it understands them (QuietNotices) gets the flag.
		notice.SetCommitNotice(f.QuietNotices)
		c.sendEmptyAs(f, notice)
	}
}

// sendAppend sends f the entries after Next, at most maxBytes of them but one in any case. It
// reports whether it did; if not, the follower needs a snapshot or has no space in its window for
// the next entry.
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
		return false // one large entry: it waits until nothing else is in flight
	}

	last := prev + wire.Index(len(entries))
	m := newMessage(f.Node(), wire.MsgAppend)
	// Life is the follower's incarnation: how often its node was removed from the group in this
	// term. Its reply repeats the number.
	m.Context = f.Life()
	m.Index, m.LogTerm = prev, term
	m.Entries = entries
	m.Commit = c.commit
	c.send(m)
	f.Sent(last, bytes, min(c.commit, last))
	return true
}

// sendEmpty sends f an append without entries, at the probed index or after the last entry sent. It
// carries the commit index, and the reply shows whether f's log matches up to there.
func (c *Core) sendEmpty(f *progress.Follower) {
	c.sendEmptyAs(f, newMessage(f.Node(), wire.MsgAppend))
}

// sendEmptyAs is sendEmpty with a message that the caller has begun.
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
	c.send(m)
	f.Sent(prev, 0, min(c.commit, prev))
}

// handleLogReadError handles a failed read of the log: f needs a snapshot if the entry is
// compacted, otherwise the core stops.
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
		// The follower acknowledges entries that we lack. That can be innocent: a follower
		// acknowledges all that it knows to be committed, and a pre-vote can tell it of a later
		// leader's commits without raising its term. It counts as proof of divergence only once we
		// have committed an entry of our own term.
		const what = "acknowledges what was never sent"
		if c.commit < c.lead.termStart {
			return refuse(&m, ErrMalformed, what)
		}
		return diverged(&m, ErrMalformed, what)
	}

	f.Heard()
	c.lead.dirty = true
	if m.Refused() {
		return c.nextProbe(f, &m)
	}

	f.QuietNotices = m.AcceptsCommitNotices()
	if f.State() == progress.Snapshot {
		c.leaveSnapshot(f, m.Index)
	}
	if f.Acked(m.Index) {
		// In a rescue (rescue.go), learners count towards the quorum too.
		if f.Kind() == voter || c.rescue != nil {
			c.advanceCommit()
		}
		c.continueTransfer(f)
	}
	return nil
}

// nextProbe chooses the next probe after a refusal: our last entry whose index and term are not
// above the follower's hint. It never goes below the follower's match index.
func (c *Core) nextProbe(f *progress.Follower, m *wire.Message) error {
	if m.Index == 0 {
		return refuse(m, ErrMalformed, "refuses the beginning of the log")
	}
	// The logs agree up to lo, or our log begins there. They cannot agree beyond hi.
	lo := max(f.Match(), c.log.first()-1)
	hi := min(m.Hint, m.Index-1, c.log.last())
	candidate := lo
	if hi > lo {
		at, _, err := c.log.lastNotAfter(lo, hi, m.HintTerm)
		switch {
		case err == nil:
			candidate = at
		case !isBenignReadError(err):
			c.fail(err)
			return nil
		}
	} else if hi < lo {
		candidate = hi // below our log: the next probe finds that a snapshot is needed
	}
	f.Refused(m.Index, candidate)
	return nil
}

// caughtUp reports whether f is a responsive learner that holds nearly the whole log, including an
// entry of this term.
func (c *Core) caughtUp(f *progress.Follower) bool {
	return f.Kind() == learner && f.State() == progress.Replicate && f.Match() >= c.lead.termStart &&
		c.isNearlyCaughtUp(f) && f.Quiet() < c.cfg.ElectionTicks
}

// isNearlyCaughtUp reports whether f lacks only the last few entries, or those of the last moment.
func (c *Core) isNearlyCaughtUp(f *progress.Follower) bool {
	return f.Match()+promotableDistance >= c.log.last() || c.lead.recentCommit != 0 && f.Match() >= c.lead.recentCommit
}

// Unreachable says that messages to peer could not be sent. A leader then sends it no more than
// heartbeats until it is heard again, and starts over with a probe.
func (c *Core) Unreachable(peer wire.NodeID) {
	// A sleeping leader has nothing in flight.
	if f := c.lead.follower(peer); f != nil && !c.asleep {
		f.Lost()
		c.abortTransferTo(peer)
	}
}
