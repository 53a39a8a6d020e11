package quictransport

import (
	"fmt"

	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// Starts is a node's record of its own process starts and those of its peers (package
// internal/host/starts). Its methods are called from many goroutines and must not block.
//
// The record detects a data directory that was reverted to an older copy, such as a disk image.
// Such a node has forgotten votes and entries that it had confirmed, and cannot tell from its own
// disk. But its peers remember how far it had come.
//
// A wire.Start is a point in a directory's history. Its Generation identifies the directory,
// Incarnation counts the starts from it, Boot is a random number that identifies the process, and
// Commits counts the writes that the log has made durable.
//
// Each side of a connection begins with a preface. A preface names its sender's process, and the
// latest point at which the sender has seen the receiver (Seen). The receiver checks that this
// point is in its own history.
type Starts interface {
	// Own returns the start of this process, with the number of log commits that are durable now.
	Own() wire.Start
	// Seen returns the latest point in the history of peer's data directory that this node has
	// seen.
	Seen(peer wire.NodeID) wire.Start
	// Note records that this node has seen the point s of peer's history.
	Note(peer wire.NodeID, s wire.Start)
	// Check returns an error if this node's data directory has never reached the point seen, which
	// peer remembers of it. The directory is then an older copy.
	Check(peer wire.NodeID, seen wire.Start) error
}

// Withdraw takes this node out of its cluster, because its data directory was reverted to an older
// copy. Every connection to a peer is closed with ReasonReverted and the text why. From then on no
// peer is dialled or accepted. Clients are not affected.
//
// The returned channel receives a value when a peer dials this node afterwards. The caller can
// conclude two things from that: this process listens at the node's registered address, and that
// peer is connected to no other process of the node.
func (t *Transport) Withdraw(why string) (dialed <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.withdrawn = &CloseError{Reason: ReasonReverted, Text: why}
	for _, p := range t.peers {
		p.stopDialing()
		p.disconnect(t.withdrawn)
	}
	return t.dialedAfterWithdraw
}

// recordStart records the peer's current start, and commits, which is the peer's count of durable
// log commits. It is called only after the peer has checked its own directory against this
// node's record.
func (c *conn) recordStart(commits uint64) {
	if c.t.cfg.Starts == nil {
		return
	}
	p := c.peerPreface
	c.t.cfg.Starts.Note(c.peer, wire.Start{
		Generation:  p.Generation,
		Incarnation: p.Incarnation,
		Boot:        p.Boot,
		Commits:     commits,
	})
}

// queueCommitCount queues a notice that tells the peer this node's count of durable log commits, if
// the count has risen. The notice goes into the outbox of c.control, the connection's stream for
// control messages. The caller holds the mutex of c.control.
//
// The notice is sent before the votes and acknowledgements that depend on those commits. So the
// peer has recorded a commit before it relies on the commit's content, and will detect it if a
// revert loses that commit.
func (c *conn) queueCommitCount() {
	if c.t.cfg.Starts == nil {
		return
	}
	// Record the count as sent, and queue a notice if it differs from the one sent before.
	if n := c.t.cfg.Starts.Own().Commits; c.control.sentCommits.Swap(n) != n {
		c.control.box.AddNotice(framing.Notice{Kind: framing.NoticeCommits, Seq: n})
	}
}

// rejectedProcess is a second process that claims the identity of a connected peer, from another
// address. boot identifies the process, and since is when it was first refused.
type rejectedProcess struct {
	boot  uint64
	since clock
}

// refuseSecondProcess returns the error with which the new connection c is refused. c claims to
// come from the same node as old, the connection in use, but comes from another process and another
// address. The caller holds the transport's mutex.
//
// If the old process is dead, its connection soon times out (ReasonSilence), and a later attempt of
// the new process succeeds. If the old process keeps sending frames, the new one is a clone, which
// runs on a copy of the data directory.
func (t *Transport) refuseSecondProcess(old, c *conn) *CloseError {
	// Note when this process was first refused, unless that is recorded already.
	if old.rejectedProcess.since == never || old.rejectedProcess.boot != c.peerPreface.Boot {
		old.rejectedProcess = rejectedProcess{boot: c.peerPreface.Boot, since: t.now()}
	}
	why := &CloseError{
		Reason: ReasonDuplicate,
		Text: fmt.Sprintf("another process with the same identity is connected from %s: was the data directory copied?",
			old.qc.RemoteAddr()),
	}
	// bothAliveFor is the time from the first refusal of the new process to the latest frame of the
	// old one. A dead process is disconnected after Limits.Silence, so twice that time shows that
	// both are running.
	bothAliveFor := clock(old.lastFrameAt.Load()).since(old.rejectedProcess.since)
	if bothAliveFor > 2*t.limits.Silence {
		why.Reason = ReasonClone
	}
	return why
}
