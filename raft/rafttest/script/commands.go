package script

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"flotilla/raft"
	"flotilla/raft/rafttest"
	"flotilla/raft/wire"
)

// command is one command of a transcript. A transcript is a test of one Raft group, written as a
// text of commands and their expected output. Messages wait in a simulated network, as packets,
// until a command delivers or drops them.
//
// run carries the command out. It gets the command's arguments as a, and reads them like this:
//   - a.node(i) is word i as a node id.
//   - a.count(i, def) is word i as a number, or def if it is absent.
//   - a.number("key", def) and a.nodes("key") read an argument of the form key=value.
//
// After a step, runAutomatic lets the nodes write to their disks and apply entries, unless a
// command has set them to do so only on request ("manual").
//
// shows says how many of the resulting events the command prints by default: none (quiet), the main
// ones (brief), or all (full).
type command struct {
	run   func(*Script, arguments)
	shows level
}

// commands maps each command's name to its implementation. In the list below, N and M are node ids,
// and B is a number of bytes. A SELECTION picks packets in the network. It consists of any of N->M
// from=N to=M type=append term=T index=I context=C id=P. An empty one picks all packets.
// A SELECTION may also have n=COUNT, which picks only the first COUNT of them.
//
//	nodes 3 [voters=(1,2)] [learners=(3)] [disk=auto] [election=10] [heartbeat=1]
//	        [max-append=B] [inflight=COUNT] [inflight-bytes=B] [uncommitted=B] [keep=COUNT]
//	        [max-committed=B] [apply=manual] [seed=NUMBER]
//	                      makes a cluster of nodes 1 to 3
//	join N                adds a node with an empty log and the cluster's initial membership
//	tick N [COUNT]        ticks N; "tick all" ticks every node in turn
//	timeout N             ticks N until it campaigns
//	campaign N            has N start an election
//	lead N                runs "gone", "campaign N" and "settle", without output
//	elect N by=(M,...)    runs "gone" and "campaign N", but only N and M exchange votes;
//	                      what N sends as leader stays in the network
//	propose N DATA        or: propose N size=BYTES [count=COUNT]
//	offer N               N is asked to offer the entries that it has now
//	change N KIND M       KIND is add-learner, promote, remove or demote; several form one set,
//	                      as in "change N promote 4 remove 2"; an added "if INDEX" names the
//	                      membership for which the set is meant
//	read N CONTEXT        asks N for a read index
//	transfer N M          asks N to hand leadership to M
//	sleep N               the group goes to sleep, if N leads it and the core agrees
//	wake N, lost N M      N wakes up; N hears that M has been silent for long
//	died N M              N hears that the process of M has died
//	unfit N, fit N        N avoids the leadership, or ceases to
//	unreachable N M       a send of N to M failed
//	gone N M              N is told that M has stopped on purpose; "gone" alone tells every node
//	                      so of its leader, as if no leader had been heard from lately
//	deliver/drop/dup/hold/release SELECTION
//	net                   shows the packets in the network
//	step type=... from=N to=M ...   gives M a made-up message
//	cut N M, cut N->M     cuts the network between N and M, in both directions or in one
//	cut N, heal           cuts N off from all nodes; repairs all cuts
//	settle                delivers, persists and applies until nothing moves
//	persist N [COUNT]     makes queued writes durable and tells the core
//	sync N, notify N      the two halves of persist: making durable, and telling the core
//	disk N auto|manual    sets whether N persists immediately
//	break N, repair N     reads of N's disk fail, or work again
//	apply N auto|manual|COUNT           sets whether N applies immediately, or applies COUNT entries
//	snapshot N            N stores a snapshot of what it has applied
//	compact N INDEX       N's log discards entries up to INDEX, after "snapshot N" if no
//	                      snapshot reaches that far
//	send N M              N sends its newest snapshot to M; the snapshot is then in transit
//	relay N M             the same for an N that need not lead
//	receive M [keep]      the first snapshot in transit to M arrives (keep: it will arrive again)
//	lose M                the first snapshot in transit to M is lost
//	begin M, installed M, abandon M     the steps by which M installs the snapshot that arrived
//	install M             runs "begin M" and "installed M"
//	report N M progress|sent|failed     N gets a report on its transfer to M
//	crash N, restart N [finish]         finish: the log moves to what the machine had installed
//	wipe N, rebuild N     N loses its disk; N returns empty, once the group has added it again
//	give-up N             N is lost for ever, and the others refuse its messages
//	rescue N              N campaigns with all survivors as its quorum
//	violated              expects that the run has broken an invariant
//	status [N], log [N], machine N
//
// The word quiet, brief or full after any command says how many events it prints.
var commands = map[string]command{
	"nodes":       {(*Script).cmdNodes, quiet},
	"join":        {(*Script).cmdJoin, full},
	"tick":        {(*Script).cmdTick, full},
	"timeout":     {(*Script).cmdTimeout, full},
	"campaign":    {onCore((*raft.Core).Campaign), full},
	"lead":        {(*Script).cmdLead, quiet},
	"elect":       {(*Script).cmdElect, brief},
	"propose":     {(*Script).cmdPropose, full},
	"offer":       {onCore((*raft.Core).Offer), full},
	"change":      {(*Script).cmdChange, full},
	"read":        {(*Script).cmdRead, full},
	"transfer":    {(*Script).cmdTransfer, full},
	"sleep":       {(*Script).cmdSleep, full},
	"wake":        {onCore((*raft.Core).Wake), full},
	"lost":        {aboutPeer((*raft.Core).PeerLost), full},
	"died":        {aboutPeer((*raft.Core).LeaderDied), full},
	"unfit":       {onCore(func(c *raft.Core) { c.SetUnfit(true) }), full},
	"fit":         {onCore(func(c *raft.Core) { c.SetUnfit(false) }), full},
	"unreachable": {aboutPeer((*raft.Core).Unreachable), full},
	"gone":        {(*Script).cmdGone, full},
	"deliver":     {(*Script).cmdDeliver, full},
	"drop":        {(*Script).cmdDrop, full},
	"dup":         {(*Script).cmdDup, full},
	"hold":        {(*Script).cmdHold, full},
	"release":     {(*Script).cmdRelease, full},
	"net":         {(*Script).cmdNet, full},
	"step":        {(*Script).cmdStep, full},
	"cut":         {(*Script).cmdCut, full},
	"heal":        {(*Script).cmdHeal, full},
	"settle":      {(*Script).cmdSettle, brief},
	"persist":     {(*Script).cmdPersist, full},
	"sync":        {(*Script).cmdSync, full},
	"notify":      {(*Script).cmdNotify, full},
	"disk":        {(*Script).cmdDisk, full},
	"break":       {(*Script).cmdBreak, full},
	"repair":      {(*Script).cmdRepair, full},
	"apply":       {(*Script).cmdApply, full},
	"snapshot":    {(*Script).cmdSnapshot, full},
	"compact":     {(*Script).cmdCompact, full},
	"send":        {(*Script).cmdSend, full},
	"relay":       {(*Script).cmdRelay, full},
	"receive":     {(*Script).cmdReceive, full},
	"lose":        {(*Script).cmdLose, full},
	"begin":       {(*Script).cmdBegin, full},
	"installed":   {onNode((*rafttest.Cluster).Installed), full},
	"install":     {(*Script).cmdInstall, full},
	"abandon":     {onNode((*rafttest.Cluster).AbandonInstall), full},
	"report":      {(*Script).cmdReport, full},
	"crash":       {onNode((*rafttest.Cluster).Crash), full},
	"restart":     {(*Script).cmdRestart, full},
	"wipe":        {(*Script).cmdWipe, full},
	"rebuild":     {(*Script).cmdRebuild, full},
	"give-up":     {(*Script).cmdGiveUp, full},
	"rescue":      {(*Script).cmdRescue, full},
	"violated":    {(*Script).cmdViolated, full},
	"status":      {(*Script).cmdStatus, full},
	"log":         {(*Script).cmdLog, full},
	"machine":     {(*Script).cmdMachine, full},
}

// onNode returns the function for a command of the form "WORD N", which calls a method of the
// cluster with the node N.
func onNode(call func(*rafttest.Cluster, wire.NodeID)) func(*Script, arguments) {
	return func(s *Script, a arguments) { call(s.cluster, a.node(0)) }
}

// onCore returns the function for a command of the form "WORD N", which calls a method of the core
// of node N.
func onCore(call func(*raft.Core)) func(*Script, arguments) {
	return func(s *Script, a arguments) { s.cluster.Call(a.node(0), call) }
}

// aboutPeer returns the function for a command of the form "WORD N M", which calls a method of the
// core of node N with the peer M.
func aboutPeer(call func(*raft.Core, wire.NodeID)) func(*Script, arguments) {
	return func(s *Script, a arguments) {
		s.cluster.Call(a.node(0), func(c *raft.Core) { call(c, a.node(1)) })
	}
}

func (s *Script) cmdNodes(a arguments) {
	n := a.count(0, 3)
	initial := wire.Membership{Voters: a.nodes("voters"), Learners: a.nodes("learners")}
	if initial.Voters == nil {
		for id := wire.NodeID(1); id <= wire.NodeID(n); id++ {
			if !initial.IsLearner(id) {
				initial.Voters = append(initial.Voters, id)
			}
		}
	}

	config := raft.Config{
		ElectionTicks:       int(a.number("election", 10)),
		HeartbeatTicks:      int(a.number("heartbeat", 1)),
		MaxAppendBytes:      int(a.number("max-append", 0)),
		MaxInflightMessages: int(a.number("inflight", 0)),
		MaxInflightBytes:    int(a.number("inflight-bytes", 0)),
		MaxUncommittedBytes: int(a.number("uncommitted", 0)),
		MaxCommittedBytes:   int(a.number("max-committed", 0)),
	}
	s.cluster = rafttest.NewCluster(config, initial, s.observe)
	s.config = config
	// keep is the number of entries that a compaction leaves for followers that lag.
	s.keep = wire.Index(a.number("keep", 10_000))
	s.autoDiskDefault = a.text("disk", "manual") == "auto"
	s.manualApplyDefault = a.text("apply", "auto") == "manual"
	s.seed = a.number("seed", 0)
	for id := wire.NodeID(1); id <= wire.NodeID(n); id++ {
		s.add(id)
	}
}

func (s *Script) add(id wire.NodeID) {
	s.manualDisk[id] = !s.autoDiskDefault
	s.manualApply[id] = s.manualApplyDefault
	// The second argument is the node's random seed. It is fixed, so that a transcript always has
	// the same output.
	s.cluster.Add(id, s.seed*100_000+uint64(id)*1000)
}

func (s *Script) cmdJoin(a arguments) {
	s.add(a.node(0))
}

func (s *Script) cmdTick(a arguments) {
	ids := s.cluster.Nodes()
	if a.word(0) != "all" {
		ids = []wire.NodeID{a.node(0)}
	}
	for range a.count(1, 1) {
		for _, n := range ids {
			s.cluster.Call(n, (*raft.Core).Tick)
			s.runAutomatic()
		}
	}
}

func (s *Script) cmdTimeout(a arguments) {
	n := a.node(0)
	// A randomized election timeout is at most twice ElectionTicks.
	for range 2 * s.config.ElectionTicks {
		lastPacket, term := s.sent, s.cluster.Status(n).Term
		s.cluster.Call(n, (*raft.Core).Tick)
		s.runAutomatic()
		if s.votesRequestedSince(lastPacket) || s.cluster.Status(n).Term > term {
			return
		}
	}
	fmt.Fprintf(&s.out, "%s does not campaign\n", n)
}

// votesRequestedSince reports whether the network holds a request for a vote that was sent after
// the packet with the number lastPacket.
func (s *Script) votesRequestedSince(lastPacket int) bool {
	return slices.ContainsFunc(s.net, func(p packet) bool {
		return p.number > lastPacket && (p.m.Type == wire.MsgPreVote || p.m.Type == wire.MsgVote)
	})
}

// cmdLead makes a node the leader. It first has all nodes forget their leader (cmdGone), because a
// node that still hears from a leader grants no votes.
func (s *Script) cmdLead(a arguments) {
	n := a.node(0)
	s.cmdGone(nil)
	s.cluster.Call(n, (*raft.Core).Campaign)
	s.settle()
	if st := s.cluster.Status(n); st.Role == raft.Leader {
		fmt.Fprintf(&s.out, "%s leads term %d, commit %d\n", n, st.Term, st.Commit)
	} else {
		fmt.Fprintf(&s.out, "%s is %s in term %d\n", n, st.Role, st.Term)
	}
}

func (s *Script) cmdElect(a arguments) {
	n, by := a.node(0), a.nodes("by")
	s.cmdGone(nil)
	s.cluster.Call(n, (*raft.Core).Campaign)
	for {
		s.runAutomatic()
		// Take all election messages from and to n out of the network. Deliver those from and to
		// the nodes in by, and drop the others.
		votes := s.takePackets(func(p *packet) bool {
			return isVoting(p.m.Type) && (p.m.From == n || p.m.To == n)
		})
		if len(votes) == 0 {
			return
		}
		for _, p := range votes {
			if slices.Contains(by, p.m.From) || slices.Contains(by, p.m.To) {
				s.deliver([]packet{p})
			}
		}
	}
}

func isVoting(t wire.MessageType) bool {
	return t == wire.MsgPreVote || t == wire.MsgPreVoteReply || t == wire.MsgVote || t == wire.MsgVoteReply
}

func (s *Script) cmdPropose(a arguments) {
	n := a.node(0)
	for k := range a.number("count", 1) {
		var data []byte
		if size := a.number("size", 0); size > 0 {
			data = []byte(strings.Repeat(string(rune('a'+k%26)), int(size)))
		} else {
			data = []byte(a.word(1))
		}
		ask := func(c *raft.Core) (wire.Index, wire.Term, error) { return c.Propose(data) }
		if !s.propose(n, s.level != quiet, ask) {
			return
		}
	}
}

func (s *Script) cmdChange(a arguments) {
	if set, err := parseChanges(a.words()[1:]); !s.failed(err) {
		s.propose(a.node(0), true, func(c *raft.Core) (wire.Index, wire.Term, error) {
			return c.ProposeChange(set)
		})
	}
}

// propose calls ask on the core of node n, and reports whether the core has accepted the entry. It
// always prints a refusal, and prints an acceptance if show is set.
func (s *Script) propose(n wire.NodeID, show bool, ask func(*raft.Core) (wire.Index, wire.Term, error)) bool {
	var e wire.Entry
	var err error
	s.cluster.Call(n, func(c *raft.Core) { e.Index, e.Term, err = ask(c) })
	if err != nil {
		fmt.Fprintf(&s.out, "%s refuses: %s\n", n, explain(err))
	} else if show {
		fmt.Fprintf(&s.out, "%s takes it in as %d@%d\n", n, e.Index, e.Term)
	}
	return err == nil
}

// explain formats the error of a refused request: its code, the leader if it names one, and
// its detail.
func explain(err error) string {
	var e *wire.Error
	if !errors.As(err, &e) {
		return err.Error()
	}
	text := e.Code.String()
	if e.Leader != wire.NoNode {
		text += fmt.Sprintf(" (leader is %s)", e.Leader)
	}
	if e.Detail != "" {
		text += ": " + e.Detail
	}
	return text
}

func (s *Script) cmdRead(a arguments) {
	s.cluster.Read(a.node(0), uint64(a.count(1, 1)))
}

func (s *Script) cmdTransfer(a arguments) {
	var err error
	s.cluster.Call(a.node(0), func(c *raft.Core) { err = c.TransferTo(a.node(1)) })
	if err != nil {
		fmt.Fprintf(&s.out, "%s refuses: %s\n", a.node(0), explain(err))
	}
}

func (s *Script) cmdSleep(a arguments) {
	sleeps := false
	s.cluster.Call(a.node(0), func(c *raft.Core) { sleeps = c.Sleep() })
	if !sleeps {
		fmt.Fprintf(&s.out, "%s may not sleep\n", a.node(0))
	}
}

func (s *Script) cmdGone(a arguments) {
	if len(a.words()) > 0 {
		aboutPeer((*raft.Core).LeaderGone)(s, a)
		return
	}
	for _, n := range s.cluster.Nodes() {
		s.cluster.Call(n, func(c *raft.Core) { c.LeaderGone(c.Status().Leader) })
	}
}

func (s *Script) cmdSettle(arguments) { s.settle() }

func (s *Script) cmdRestart(a arguments) {
	if s.cluster.Up(a.node(0)) || s.lost[a.node(0)] {
		s.reportError("%s runs, or has no disk", a.node(0))
		return
	}
	if a.flag("finish") && !s.cluster.FinishInstall(a.node(0)) {
		s.reportError("nothing to finish")
		return
	}
	s.cluster.Restart(a.node(0))
}
