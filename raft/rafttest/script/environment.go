package script

import (
	"errors"
	"fmt"
	"strings"

	"flotilla/raft"
	"flotilla/raft/rafttest"
	"flotilla/raft/wire"
)

// A script is a text that drives a simulated cluster of Raft cores, one command to a line. This
// file has the commands that control the environment of the cores (network, disks and state
// machines), and those that show their state. The method cmdX implements the command x, and
// commands.go gives the syntax of each.
//
// A message that a core sends waits in s.net as a packet, until a command delivers or drops it.
// Such a command takes a selection, like "1->2 type=append", and a.selection returns the test for
// that. A core's write likewise waits in its disk's queue until it is persisted.
//
// a.node(i), a.word(i) and a.count(i, default) read the command's argument i, and a.number(key,
// default) reads an argument key=value. 1<<30 stands for "no limit".

// selection returns a test for the packets that a command selects. With n=COUNT, only the first
// COUNT that match pass it.
func (a arguments) selection() func(*packet) bool {
	match, left := a.matcher(), a.number("n", 1<<30)
	return func(p *packet) bool {
		if left == 0 || !match(p) {
			return false
		}
		left--
		return true
	}
}

func (s *Script) cmdDeliver(a arguments) {
	if s.deliver(s.takePackets(a.selection())) == 0 {
		s.reportError("no such message")
	}
}

func (s *Script) cmdDrop(a arguments) {
	packets := s.takePackets(a.selection())
	for i := range packets {
		s.cluster.Drop(packets[i].m)
	}
	if len(packets) == 0 {
		s.reportError("no such message")
	}
}

// cmdDup appends a copy of each selected packet to the network's queue.
func (s *Script) cmdDup(a arguments) {
	match := a.selection()
	for _, p := range s.net {
		if !p.held && match(&p) {
			s.cluster.Duplicate(p.m)
			s.send(p.m)
		}
	}
}

// cmdHold keeps the selected packets back until the command release. The commands that deliver
// packets skip them meanwhile.
func (s *Script) cmdHold(a arguments) {
	match, n := a.selection(), 0
	for i := range s.net {
		if p := &s.net[i]; !p.held && match(p) {
			p.held = true
			n++
			fmt.Fprintf(&s.out, "held %s\n", rafttest.FormatMessage(&p.m))
		}
	}
	if n == 0 {
		s.reportError("no such message")
	}
}

func (s *Script) cmdRelease(a arguments) {
	match := a.selection()
	for i := range s.net {
		if p := &s.net[i]; p.held && match(p) {
			p.held = false
		}
	}
}

// cmdNet prints the packets in the network.
func (s *Script) cmdNet(arguments) {
	for i := range s.net {
		p := &s.net[i]
		fmt.Fprintf(&s.out, "#%d %s", p.number, rafttest.FormatMessage(&p.m))
		if p.held {
			s.out.WriteString(" (held)")
		}
		s.out.WriteString("\n")
	}
}

// cmdStep hands a core a message that the script has made up.
func (s *Script) cmdStep(a arguments) {
	if err := s.cluster.Deliver(a.message()); err != nil {
		fmt.Fprintf(&s.out, "%d answers: %v\n", a.number("to", 0), err)
	}
}

// cmdCut cuts routes of the network. "cut N->M" cuts one direction, "cut N M" both, and "cut N"
// isolates N from all nodes.
func (s *Script) cmdCut(a arguments) {
	if from, to, ok := strings.Cut(a.word(0), "->"); ok {
		s.cuts[route{wire.NodeID(parseNumber(from)), wire.NodeID(parseNumber(to))}] = true
		return
	}
	n, others := a.node(0), s.cluster.Nodes()
	if len(a.words()) > 1 {
		others = []wire.NodeID{a.node(1)}
	}
	for _, o := range others {
		s.cuts[route{n, o}], s.cuts[route{o, n}] = true, true
	}
}

// cmdHeal undoes all cuts.
func (s *Script) cmdHeal(arguments) {
	clear(s.cuts)
}

// cmdPersist makes a node's queued writes durable, and tells its core. An optional second argument
// limits the number of writes. cmdSync and cmdNotify do the two things separately.
func (s *Script) cmdPersist(a arguments) {
	n := a.node(0)
	for range a.count(1, 1<<30) {
		if !s.cluster.Persist(n) {
			break
		}
	}
}

// cmdSync makes a node's next queued write durable. It keeps the token that identifies the write,
// for cmdNotify to pass to the core.
func (s *Script) cmdSync(a arguments) {
	token, ok := s.cluster.Sync(a.node(0))
	if !ok {
		s.reportError("nothing is queued")
		return
	}
	s.synced[a.node(0)] = token
}

// cmdNotify tells a node's core that the write of the last cmdSync is durable.
func (s *Script) cmdNotify(a arguments) {
	s.cluster.Call(a.node(0), func(c *raft.Core) { c.Persisted(s.synced[a.node(0)]) })
}

// cmdDisk sets whether a node's writes wait for the command persist ("manual"), or become durable
// automatically.
func (s *Script) cmdDisk(a arguments) {
	s.manualDisk[a.node(0)] = a.word(1) == "manual"
}

// errUnreadable is the error that a broken disk returns.
var errUnreadable = errors.New("unreadable sector")

// cmdBreak makes a node's disk fail with errUnreadable, until cmdRepair.
func (s *Script) cmdBreak(a arguments) {
	s.cluster.Disk(a.node(0)).Break(errUnreadable)
}

func (s *Script) cmdRepair(a arguments) {
	s.cluster.Disk(a.node(0)).Break(nil)
}

// cmdApply has two forms. "apply N auto" and "apply N manual" set whether node N's state machine
// applies committed entries automatically. "apply N COUNT" makes it apply up to COUNT entries now.
func (s *Script) cmdApply(a arguments) {
	n := a.node(0)
	switch w := a.word(1); w {
	case "auto", "manual":
		s.manualApply[n] = w == "manual"
	default:
		s.cluster.Apply(n, a.count(1, 1))
	}
}

func (s *Script) cmdStatus(a arguments) {
	for _, n := range s.chosenNodes(a) {
		if !s.cluster.Up(n) {
			fmt.Fprintf(&s.out, "%s is down\n", n)
			continue
		}

		st := s.cluster.Status(n)
		fmt.Fprintf(&s.out, "%s %s term %d vote %s leader %s commit %d applied %d last %d, %s\n", n, st.Role, st.Term,
			rafttest.FormatNode(st.Vote), rafttest.FormatNode(st.Leader), st.Commit, st.Applied, st.Last,
			rafttest.FormatMembership(&st.Membership))
		if st.WaitingReads > 0 {
			fmt.Fprintf(&s.out, "  %s waiting\n", rafttest.Plural(st.WaitingReads, "read"))
		}
		if st.Transferee != wire.NoNode {
			fmt.Fprintf(&s.out, "  handing over to %s\n", st.Transferee)
		}
		if st.Err != nil {
			fmt.Fprintf(&s.out, "  stopped: %v\n", st.Err)
		}

		s.out.WriteString(rafttest.FormatProgress(&st))
		if p := s.cluster.Promotable(n); st.Role == raft.Leader && len(p) > 0 {
			fmt.Fprintf(&s.out, "  promotable %v\n", p)
		}
	}
}

// cmdViolated checks that the run has broken one of Raft's invariants, and marks that as expected.
func (s *Script) cmdViolated(arguments) {
	if s.cluster.Err() == nil {
		s.reportError("no invariant is broken")
		return
	}
	s.violationExpected = true
}

// chosenNodes returns the node that the first argument names, or all nodes if there is none.
func (s *Script) chosenNodes(a arguments) []wire.NodeID {
	if len(a.words()) > 0 {
		return []wire.NodeID{a.node(0)}
	}
	return s.cluster.Nodes()
}

// cmdLog prints the log on the disk of each chosen node.
func (s *Script) cmdLog(a arguments) {
	for _, n := range s.chosenNodes(a) {
		d := s.cluster.Disk(n)
		fmt.Fprintf(&s.out, "%s: ", n)
		first, last := d.Bounds()
		if first > 1 {
			fmt.Fprintf(&s.out, "(to %d compacted) ", first-1)
		}

		entries, err := d.Entries(nil, first, last+1, 1<<30)
		if s.failed(err) {
			return
		}

		for i := range entries {
			if i > 0 {
				s.out.WriteString(", ")
			}
			s.out.WriteString(rafttest.FormatEntry(&entries[i]))
		}

		// After the durable entries, show the writes that are still queued.
		for i := range d.Pending() {
			u := d.Queued(i)
			fmt.Fprintf(&s.out, " | #%d %s", d.Token(i), rafttest.FormatUpdate(&u))
		}
		s.out.WriteString("\n")
	}
}

// cmdMachine prints the entries that the state machine of each chosen node has applied.
func (s *Script) cmdMachine(a arguments) {
	for _, n := range s.chosenNodes(a) {
		fmt.Fprintf(&s.out, "%s applied: %s\n", n, rafttest.FormatEntries(s.cluster.Machine(n)))
	}
}
