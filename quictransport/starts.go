package quictransport

import (
	"fmt"

	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// Starts is a node's record of its own process starts and those of its peers (package
// catalog/starts), which reveals a data directory that was reverted to an older copy. Its methods
// are called from many goroutines and must not block.
//
// A wire.Start is a point in a directory's history. Its Generation identifies the directory,
// Incarnation counts the starts from it, Boot is a random number of the process, and Commits counts
// the log's commits.
//
// Each side of a connection begins with a preface: c.preface is this node's, and c.hello is the
// peer's. A preface names its sender's process, and the point at which the sender has last seen the
// receiver (Seen). The receiver checks that this point is in its own history. KeepsStarts in a
// preface says that the sender has such a record, which older releases do not.
type Starts interface {
	// Own returns the start of this process, with the number of log commits that are durable now.
	Own() wire.Start
	// Seen returns the latest point in the history of peer's data directory that this node has
	// seen. Note records such a point.
	Seen(peer wire.NodeID) wire.Start
	Note(peer wire.NodeID, s wire.Start)
	// Check returns an error if this node's data directory has never reached seen, the point at
	// which peer has seen it. The directory is then an older copy.
	Check(peer wire.NodeID, seen wire.Start) error
}

// Withdraw takes this node out of its cluster, because its data directory was reverted to an older
// copy. Every connection to a peer is closed with ReasonReverted and the text why. From then on no
// peer is dialled or accepted. Clients are not affected.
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

// refuseOlderImage refuses a peer that was restored from a disk image made before an upgrade. p is
// the peer's preface.
//
// Such a peer runs an older program that keeps no record of starts, so it cannot check itself. It
// is recognized by its incarnation, which is no higher than one that this node has seen from the
// newer program. A peer that was merely downgraded passes, because its incarnation goes on rising.
func (c *conn) refuseOlderImage(p *framing.Preface) error {
	// seen is the latest start of the peer that this node knows of. The peer passes if it checks
	// itself, if no start of it is known, if it has another data directory, or if its count
	// has risen.
	seen := c.preface.Seen
	if p.KeepsStarts || seen.Incarnation == 0 || p.Generation != seen.Generation || p.Incarnation > seen.Incarnation {
		return nil
	}
	return &CloseError{Reason: ReasonGeneration, Text: fmt.Sprintf(
		"node %d came with start number %d, but %d was seen before: its directory is an older copy; join with an empty one",
		p.Node, p.Incarnation, seen.Incarnation)}
}

// recordStart notes the peer's current start and its count of durable commits. It is called only
// after the peer has checked its own directory against this node's record.
func (c *conn) recordStart(commits uint64) {
	if c.t.cfg.Starts == nil {
		return
	}
	s := wire.Start{Generation: c.hello.Generation}
	// Note the process only if the peer records its starts too. Otherwise, after an upgrade, the
	// peer would miss this start in its own record and take its directory for reverted.
	if c.hello.KeepsStarts {
		s.Incarnation = c.hello.Incarnation
		s.Boot = c.hello.Boot
		s.Commits = commits
	}
	c.t.cfg.Starts.Note(c.peer, s)
}

// queueCommitCount tells the peer this node's count of durable log commits, if the count has risen.
// The caller holds the mutex of the control lane, the stream in whose outbox the notice is put.
//
// The notice precedes votes and acknowledgements. So a peer has noted a commit before it relies on
// that commit's content, and will notice if a revert loses it.
func (c *conn) queueCommitCount() {
	if c.t.cfg.Starts == nil || !c.hello.KeepsStarts {
		return
	}
	// Record the count as sent, and queue a notice if it differs from the one sent before.
	if n := c.t.cfg.Starts.Own().Commits; c.control.sentCommits.Swap(n) != n {
		c.control.box.AddNotice(framing.Notice{Kind: framing.NoticeCommits, Seq: n})
	}
}

// rejectedProcess is a second process that claims the identity of a connected peer, from another
// address. since is when that process was first refused.
type rejectedProcess struct {
	boot  uint64
	since clock
}

// refuseSecondProcess returns the refusal of c. c claims to be the same node as old, the connection
// in use, but comes from another process and another address. The caller holds the
// transport's mutex.
//
// If the old process is dead, its connection soon ends with ReasonSilence, and a later attempt of
// the new process succeeds. If the old process keeps sending frames, the new one is a clone.
func (t *Transport) refuseSecondProcess(old, c *conn) *CloseError {
	// Boot is a random number that identifies a process. Note when this process was first refused.
	if old.rejectedProcess.since == never || old.rejectedProcess.boot != c.hello.Boot {
		old.rejectedProcess = rejectedProcess{boot: c.hello.Boot, since: t.now()}
	}
	why := &CloseError{
		Reason: ReasonDuplicate,
		Text: fmt.Sprintf("another process with the same identity is connected from %s: was the data directory copied?",
			old.qc.RemoteAddr()),
	}
	// The old process has sent frames for this long since the new one first appeared. A dead
	// process would have been disconnected after one Limits.Silence.
	bothAliveFor := clock(old.lastFrame.Load()).since(old.rejectedProcess.since)
	if bothAliveFor > 2*t.limits.Silence {
		why.Reason = ReasonClone
	}
	return why
}
