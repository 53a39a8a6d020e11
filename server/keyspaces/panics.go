package keyspaces

import (
	"time"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/phrase"
)

const (
	// panicIsFault is how long status shows a panic as a fault. After that it is a warning. It
	// exceeds the longest pause between two tries of work that keeps panicking, so such work stays
	// a fault.
	panicIsFault = 2 * time.Minute
	// maxPanicFindings bounds how many panics one node reports, because one bug may hit a thousand
	// keyspaces.
	maxPanicFindings = 8
)

// Guard returns the guard under which all work for this node's keyspaces runs. The guard catches
// and records panics, so that one keyspace cannot end the process. It is exported for the host and
// the servers, and of no use to other programs.
func (n *Node) Guard() *guard.Guard { return n.guard }

func (n *Node) isSuspended(g flotilla.GroupID) bool {
	return n.hasHost.Load() && n.host.View().IsSuspended(g)
}

// guardFindings names the work that has panicked, and the keyspaces that the operator has told this
// node not to open (--leave-closed). Deleted keyspaces are left out.
func (n *Node) guardFindings() (list []protocol.Finding) {
	if !n.hasHost.Load() {
		return nil
	}
	self := n.host.NodeID()
	for _, r := range n.guard.Records() {
		// Skip the panic if there are enough findings, or if its keyspace has no name because it is
		// deleted.
		if len(list) == maxPanicFindings || (r.Fault.Group != guard.NoGroup && n.nameOf(r.Fault.Group) == "") {
			continue
		}
		list = append(list, emit.OnNode(self, findings.Panic.FaultIf(time.Since(r.Last) < panicIsFault),
			phrase.Of("node %d: %v (%d so far)", self, r.Fault, r.Count),
			phrase.Next("report_bug", "this is a bug: report it with the stack in that node's log")))
	}

	var closed []string
	for _, g := range n.guard.AllLeftClosed() {
		if name := n.nameOf(g); name != "" {
			closed = append(closed, name)
		}
	}
	if closed != nil {
		list = append(list, emit.OnNode(self, findings.LeftClosed,
			phrase.Of("node %d has left closed %s", self, phrase.Keyspaces(closed)),
			phrase.Next("reopen", "its replica there does not vote, so keep the other nodes running; "+
				"once the cause is fixed, start the node without --leave-closed; or restore the keyspace")))
	}
	return list
}
