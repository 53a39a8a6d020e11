package script

import (
	"fmt"
	"slices"

	"flotilla/raft"
	"flotilla/raft/rafttest"
	"flotilla/raft/wire"
)

// This file has the script commands that make, transfer and install snapshots. In a real node, the
// code around the Raft core does that work. A script does it one step at a time, so that it can put
// other events between the steps:
//   - "snapshot" makes a snapshot at a node, and "compact" shortens the node's log.
//   - "send" puts a snapshot into Script.transit, the list of those that are on their way.
//   - "lose" drops a snapshot from that list. "receive" delivers one, and notes it in
//     Script.arrived if the receiver wants it.
//   - "begin" starts to install the snapshot that has arrived. "install" starts and finishes.
//   - "report" tells the sender's core how the transfer went.
//
// Each command is a method, such as cmdSend for "send". a.node(i) is the command's word i as a node
// id, and a.count(i, def) is that word as a number. s.out is the script's output. s.failed(err)
// prints err there if it is not nil, and reports whether it did.

func (s *Script) cmdSnapshot(a arguments) {
	_, err := s.cluster.TakeSnapshot(a.node(0))
	s.failed(err)
}

// cmdCompact discards the log of a node up to the given index.
func (s *Script) cmdCompact(a arguments) {
	n, to := a.node(0), wire.Index(a.count(1, 0))
	if applied := s.cluster.Model().Replica(n).Applied; to > applied {
		s.reportError("%s has applied only %d", n, applied)
		return
	}
	// Only entries that a snapshot covers can be discarded. Stored is the index of the node's
	// newest snapshot.
	if s.cluster.Stored(n) < to {
		if _, err := s.cluster.TakeSnapshot(n); s.failed(err) {
			return
		}
	}
	// The compaction may stop short, since it leaves up to s.keep entries for followers.
	if got := s.cluster.Compact(n, to, s.keep); got != to {
		fmt.Fprintf(&s.out, "%s compacts to %d only\n", n, got)
	}
}

// cmdSend sends a snapshot from the first node to the second.
func (s *Script) cmdSend(a arguments) {
	t, err := s.cluster.SendSnapshot(a.node(0), a.node(1))
	if err != nil {
		fmt.Fprintf(&s.out, "%s refuses: %v\n", a.node(0), err)
		return
	}
	s.transit = append(s.transit, t)
}

// takeTransfer removes and returns the first snapshot that is in transit to n.
func (s *Script) takeTransfer(n wire.NodeID) (rafttest.Transfer, error) {
	at := slices.IndexFunc(s.transit, func(t rafttest.Transfer) bool { return t.Message.To == n })
	if at < 0 {
		return rafttest.Transfer{}, fmt.Errorf("no snapshot is in transit to %s", n)
	}
	t := s.transit[at]
	s.transit = slices.Delete(s.transit, at, at+1)
	return t, nil
}

func (s *Script) cmdReceive(a arguments) {
	n := a.node(0)
	t, err := s.takeTransfer(n)
	if s.failed(err) {
		return
	}
	// With "keep", a copy stays in transit, so that the snapshot can arrive twice.
	if a.flag("keep") {
		s.transit = append(s.transit, t)
	}

	switch wanted, err := s.cluster.Receive(t); {
	case err != nil:
		fmt.Fprintf(&s.out, "%s answers: %v\n", n, err)
	case wanted:
		s.arrived[n] = t
		fmt.Fprintf(&s.out, "%s wants it\n", n)
	default:
		fmt.Fprintf(&s.out, "%s does not want it\n", n)
	}
}

func (s *Script) cmdLose(a arguments) {
	t, err := s.takeTransfer(a.node(0))
	if !s.failed(err) {
		s.cluster.Drop(t.Message)
	}
}

func (s *Script) cmdBegin(a arguments) {
	t, ok := s.arrived[a.node(0)]
	if !ok {
		s.reportError("nothing has arrived at %s", a.node(0))
		return
	}
	if err := s.cluster.BeginInstall(t); err != nil {
		fmt.Fprintf(&s.out, "%s refuses: %v\n", a.node(0), err)
	}
}

func (s *Script) cmdInstall(a arguments) {
	s.cmdBegin(a)
	s.cluster.Installed(a.node(0))
}

var reports = map[string]raft.SnapshotReport{
	"progress": raft.SnapshotProgress, "sent": raft.SnapshotSent, "failed": raft.SnapshotFailed,
}

// cmdReport tells the first node how its transfer to the second node went. The report is for the
// sender's current term, unless the argument "term" gives another.
func (s *Script) cmdReport(a arguments) {
	r, ok := reports[a.word(2)]
	if !ok {
		s.reportError("unknown report %q", a.word(2))
		return
	}
	s.cluster.Call(a.node(0), func(c *raft.Core) {
		c.ReportSnapshot(a.node(1), wire.Term(a.number("term", uint64(c.Status().Term))), r)
	})
}
