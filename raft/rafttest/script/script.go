package script

import (
	"fmt"
	"slices"
	"strings"

	"flotilla/raft"
	"flotilla/raft/rafttest"
	"flotilla/raft/wire"
)

// settleLimit is the maximum number of rounds in one call of settle. A group that is not idle after
// that many rounds is livelocked.
const settleLimit = 2000

// Script runs the commands of one transcript. A transcript is a test file with commands for a
// simulated Raft group, each followed by the output that it must give. The table of commands is in
// commands.go.
//
// Nothing moves unless a command says so. Messages wait in the network until they are delivered,
// and writes wait at the disks until they are persisted. There are two exceptions, which
// runAutomatic carries out after every command: committed entries are applied unless the node is in
// manualApply, and writes are persisted unless the node is in manualDisk.
//
// The cluster reports what happens as events, which become the command's output (observe). It also
// checks Raft's invariants. The first one that is broken is called the violation.
type Script struct {
	cluster *rafttest.Cluster
	// config is the configuration of the cores, as the command "nodes" has set it.
	config raft.Config
	keep   wire.Index // the number of entries that a compaction leaves for followers
	seed   uint64     // varies the random numbers of the cores
	// watch, if set, gets every event of the cluster.
	watch func(*rafttest.Event)

	// net holds the messages that have been sent and not yet delivered or dropped.
	net  []packet
	sent int // number of the last packet
	// cuts are the routes on which messages are dropped.
	cuts            map[route]bool
	manualDisk      map[wire.NodeID]bool // nodes that write only on the command "persist"
	manualApply     map[wire.NodeID]bool // nodes that apply only on the command "apply"
	autoDiskDefault bool                 // if set, new nodes are not put in manualDisk
	// manualApplyDefault says that new nodes are put in manualApply.
	manualApplyDefault bool
	// lost has the nodes that are wiped or given up.
	lost map[wire.NodeID]bool
	// synced holds, for each node, the last write that the command "sync" has made durable. The
	// node's core learns that the write is durable only with the command "notify".
	synced map[wire.NodeID]raft.Token
	// transit holds the snapshots that are on their way. arrived holds the last snapshot that each
	// node has received.
	transit []rafttest.Transfer
	arrived map[wire.NodeID]rafttest.Transfer

	// out collects the output of the current command, and level selects the events in it.
	out      strings.Builder
	level    level
	reported bool // the violation has been reported
	// violationExpected is set if the transcript provokes a violation on purpose.
	violationExpected bool
}

// packet is one message in the network. Packets are numbered in the order in which they were sent.
// A held packet is not delivered until a command releases it.
type packet struct {
	number int
	m      wire.Message
	held   bool
}

// route is one direction between two nodes.
type route struct{ from, to wire.NodeID }

// level says which events a command shows.
type level uint8

const (
	quiet level = iota // none
	brief              // states, memberships, applied entries, answers
	full               // all
)

// New returns a script without nodes.
func New() *Script {
	return &Script{
		cuts:        map[route]bool{},
		manualDisk:  map[wire.NodeID]bool{},
		manualApply: map[wire.NodeID]bool{},
		lost:        map[wire.NodeID]bool{},
		synced:      map[wire.NodeID]raft.Token{},
		arrived:     map[wire.NodeID]rafttest.Transfer{},
	}
}

// Run carries out one command and returns its output. A broken invariant is reported once, in a
// line that begins with VIOLATION.
func (s *Script) Run(name string, args []Arg) string {
	s.out.Reset()
	cmd, ok := commands[name]
	if !ok {
		return fmt.Sprintf("unknown command %q", name)
	}
	if s.cluster == nil && name != "nodes" {
		return "the first command is nodes"
	}

	s.level = cmd.shows
	a := arguments(args)
	// cmd.shows is the command's default level. An argument "quiet", "brief" or "full" overrides
	// it. The index of each word in this list is the value of its level.
	for l, word := range []string{"quiet", "brief", "full"} {
		if a.flag(word) {
			s.level = level(l)
		}
	}

	cmd.run(s, a)
	s.runAutomatic()
	if s.cluster.Err() != nil && !s.reported {
		s.reported = true
		fmt.Fprintf(&s.out, "VIOLATION %v\n", s.cluster.Err())
	}
	if s.out.Len() == 0 {
		return "ok\n"
	}
	return abridge(s.out.String())
}

// reportError reports a command that cannot be carried out.
func (s *Script) reportError(format string, args ...any) {
	fmt.Fprintf(&s.out, "error: "+format+"\n", args...)
}

// failed reports whether err is not nil. If so, it also prints err to the command's output.
func (s *Script) failed(err error) bool {
	if err != nil {
		s.reportError("%v", err)
	}
	return err != nil
}

// abridge shortens each run of more than five "N applies" lines of one node to its first and
// last line.
func abridge(text string) string {
	lines := strings.SplitAfter(text, "\n")
	var b strings.Builder
	for i := 0; i < len(lines); {
		node, _, applies := strings.Cut(lines[i], " applies ")
		end := i + 1
		for applies && end < len(lines) && strings.HasPrefix(lines[end], node+" applies ") {
			end++
		}
		if end-i > 5 {
			fmt.Fprintf(&b, "%s... %s more ...\n%s", lines[i], rafttest.Plural(end-i-2, "line"), lines[end-1])
		} else {
			b.WriteString(strings.Join(lines[i:end], ""))
		}
		i = end
	}
	return b.String()
}

// Violation returns the first broken invariant, or nil if there is none or the transcript
// expects it.
func (s *Script) Violation() error {
	if s.cluster == nil || s.violationExpected {
		return nil
	}
	return s.cluster.Err()
}

// send puts a message into the network.
func (s *Script) send(m wire.Message) {
	s.sent++
	s.net = append(s.net, packet{number: s.sent, m: m})
}

// observe gets every event of the cluster. It puts the messages that the cores send into the
// network, and shows the events. Snapshots travel in s.transit instead.
func (s *Script) observe(e *rafttest.Event) {
	if e.Kind == rafttest.EventSend && e.Message.Type != wire.MsgSnapshot {
		s.send(e.Message)
	}
	if s.watch != nil {
		s.watch(e)
	}
	s.show(e)
}

// show prints an event, unless the current level hides it.
func (s *Script) show(e *rafttest.Event) {
	if s.level == quiet {
		return
	}
	switch e.Kind {
	case rafttest.EventState, rafttest.EventMembership, rafttest.EventApply, rafttest.EventReadDone,
		rafttest.EventCrash, rafttest.EventStart,
		rafttest.EventNeed, rafttest.EventSnapshot, rafttest.EventInstall, rafttest.EventInstalled,
		rafttest.EventAbandoned,
		rafttest.EventAsleep, rafttest.EventAwake:
		// These show at both brief and full.
	case rafttest.EventRead:
		return // the transcript already shows the command
	default:
		if s.level != full {
			return
		}
	}

	r := s.cluster.Model().Replica(e.Node)
	appliesNoData := e.Kind == rafttest.EventApply && e.Entry.Kind != wire.EntryData
	// r is the cluster's own record of the replica. r.Was and r.Now are the replica's states before
	// and after the event.
	sameState := e.Kind == rafttest.EventState && r.Was == r.Now
	if appliesNoData || sameState {
		return // such a line would add nothing to the transcript
	}
	fmt.Fprintln(&s.out, e.String())
}

// runAutomatic persists the writes of the nodes that are not in manualDisk, and applies the entries
// of those that are not in manualApply, until nothing is left to do. It reports whether anything
// happened.
func (s *Script) runAutomatic() bool {
	moved := false
	for busy := true; busy && s.cluster.Err() == nil; {
		busy = false
		for _, n := range s.cluster.Nodes() {
			if !s.manualDisk[n] && s.cluster.Up(n) && s.cluster.Persist(n) {
				busy = true
			}
			// The limit of 1<<20 entries stands for all that are waiting.
			if !s.manualApply[n] && s.cluster.Apply(n, 1<<20) > 0 {
				busy = true
			}
		}
		moved = moved || busy
	}
	return moved
}

// settle delivers, persists and applies until nothing more happens. It persists on the nodes in
// manualDisk too. Held packets stay in the network.
func (s *Script) settle() {
	for range settleLimit {
		moved := s.runAutomatic()
		for _, n := range s.cluster.Nodes() {
			for s.cluster.Up(n) && s.cluster.Persist(n) {
				moved = true
			}
		}
		if s.deliver(s.takePackets(func(*packet) bool { return true })) > 0 {
			moved = true
		}
		if s.cluster.Err() != nil || !moved {
			return
		}
	}
	s.reportError("no rest after %d rounds", settleLimit)
}

// takePackets removes from the network every packet that is not held and for which match is true.
// It returns those packets in order.
func (s *Script) takePackets(match func(*packet) bool) []packet {
	var chosen []packet
	s.net = slices.DeleteFunc(s.net, func(p packet) bool {
		if p.held || !match(&p) {
			return false
		}
		chosen = append(chosen, p)
		return true
	})
	return chosen
}

// deliver hands packets to their receivers, but drops those whose route is cut. It returns the
// number of packets, including the dropped ones.
func (s *Script) deliver(packets []packet) int {
	for i := range packets {
		m := packets[i].m
		if s.cuts[route{m.From, m.To}] {
			s.cluster.Drop(m)
			continue
		}
		if err := s.cluster.Deliver(m); err != nil {
			fmt.Fprintf(&s.out, "%s answers: %v\n", m.To, err)
		}
	}
	return len(packets)
}
