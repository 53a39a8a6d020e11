package quictransport

import (
	"fmt"

	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// Starts is a node's record of its own process starts and those of its peers (package
// catalog/starts), which reveals a data directory that was reverted to an older copy. Its methods
// are called from many goroutines and must not block.
type Starts interface {
	// Own returns this process, with the commits that are durable now.
	Own() wire.Start
	// Seen returns the latest point at which peer was seen. Note records one.
	Seen(peer wire.NodeID) wire.Start
	Note(peer wire.NodeID, s wire.Start)
	// Check returns an error if this node's data directory never was at the point at which peer has
	// seen it.
	Check(peer wire.NodeID, seen wire.Start) error
}

// Withdraw self-fences this node: it leaves its cluster because its data directory is reverted:
// every connection to a peer is closed with ReasonReverted and why, none is dialled, and none is
// accepted. Clients are not affected.
//
// The channel that it returns receives a value when a peer dials this node afterwards. That shows
// two things: this process has the node's registered address, and that peer is connected to no
// other process of the node.
func (t *Transport) Withdraw(why string) (dialed <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.withdrawn = &CloseError{Reason: ReasonReverted, Text: why}
	for _, p := range t.peers {
		p.stop()
		p.disconnect(t.withdrawn)
	}
	return t.dialed
}

// refuseOlderImage refuses a peer that keeps no record of starts if it repeats a start that was
// made with one. Such a peer is an image from before an upgrade, and cannot check itself. After a
// mere downgrade the count of starts goes on.
func (c *conn) refuseOlderImage(p *framing.Preface) error {
	seen := c.preface.Seen
	if p.KeepsStarts || seen.Incarnation == 0 || p.Generation != seen.Generation || p.Incarnation > seen.Incarnation {
		return nil
	}
	return &CloseError{Reason: ReasonGeneration, Text: fmt.Sprintf(
		"node %d came with start number %d, but %d was seen before: its directory is an older copy; join with an empty one",
		p.Node, p.Incarnation, seen.Incarnation)}
}

// recordStart remembers how far the peer has come. It is called only after the peer has passed its
// own check.
func (c *conn) recordStart(commits uint64) {
	if c.t.cfg.Starts == nil {
		return
	}
	s := wire.Start{Generation: c.hello.Generation}
	// else the peer would not find this start in its record after an upgrade
	if c.hello.KeepsStarts {
		s.Incarnation = c.hello.Incarnation
		s.Boot = c.hello.Boot
		s.Commits = commits
	}
	c.t.cfg.Starts.Note(c.peer, s)
}

// queueCommitCount puts this node's count of commits into the control lane's outbox, if it has
// risen; the lane's mutex is held. Votes and acknowledgements follow it, so a peer knows of a
// commit before it counts on its content.
func (c *conn) queueCommitCount() {
	if c.t.cfg.Starts == nil || !c.hello.KeepsStarts {
		return
	}
	if n := c.t.cfg.Starts.Own().Commits; c.control.sentCommits.Swap(n) != n {
		c.control.box.AddNotice(framing.Notice{Kind: framing.NoticeCommits, Seq: n})
	}
}

// rejectedProcess is another process that claims the identity of a connected peer, from another
// address.
type rejectedProcess struct {
	boot  uint64
	since clock
}

// refuseSecondProcess says why c does not replace old, a connection of another process at another
// address; the transport's mutex is held. If the old process is dead, its connection ends by
// silence and a later attempt succeeds. If it goes on talking, c is a clone.
func (t *Transport) refuseSecondProcess(old, c *conn) *CloseError {
	if old.rejectedProcess.since == never || old.rejectedProcess.boot != c.hello.Boot {
		old.rejectedProcess = rejectedProcess{boot: c.hello.Boot, since: t.now()}
	}
	why := &CloseError{
		Reason: ReasonDuplicate,
		Text: fmt.Sprintf("another process with the same identity is connected from %s: was the data directory copied?",
			old.qc.RemoteAddr()),
	}
	if clock(old.lastFrame.Load()).since(old.rejectedProcess.since) > 2*t.limits.Silence {
		why.Reason = ReasonClone
	}
	return why
}
