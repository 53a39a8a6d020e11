package script

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"flotilla/raft"
	"flotilla/raft/rafttest"
	"flotilla/raft/wire"
)

const (
	// scheduleSteps is the number of actions in a schedule.
	scheduleSteps = 3000
	// phaseSteps is the mean number of actions after which the weights are drawn anew.
	phaseSteps = 150
	// maxRepeated is the most messages that one action repeats. It takes all that look alike, so
	// without a limit their number could double again and again.
	maxRepeated = 100
)

// schedule draws the commands of one transcript, and runs each at once, so that the next can depend
// on the state of the group.
//
// With fixed weights, a run would be either too calm for faults to meet, or too wild for anything
// to be committed. So it has phases. Each leaves out about half of the rare actions, and may stall
// the clock, the disk or the machine of some nodes.
type schedule struct {
	*rand.Rand
	script *Script
	nodes  []wire.NodeID
	// lines are the commands so far. failure is what the last of them has broken, or "".
	lines   []string
	failure string

	// weights has the present weight of each of the actions, and total is their sum.
	weights []int
	total   int
	// ticking, writing and applying are the nodes whose clock, disk and machine work in this phase.
	ticking, writing, applying []wire.NodeID
	// disasterAt is the number of lines from which on nodes may be given up. hadDisaster says that
	// some were.
	disasterAt  int
	hadDisaster bool
	// offers says that leaders are asked for offers. Some schedules have none, like a cluster whose
	// upgrade is not finalized.
	offers bool
	// installing has the nodes that are installing a snapshot.
	installing map[wire.NodeID]bool
}

// action is something that can happen next. One that is rare is left out of some phases.
type action struct {
	weight int
	rare   bool
	do     func(*schedule)
}

var actions = []action{
	{400, false, (*schedule).moveMessage},
	{200, false, (*schedule).persist},
	{100, false, func(s *schedule) { s.run("apply %d %d", s.oneOf(s.applying), 1+s.IntN(4)) }},
	{30, false, func(s *schedule) { s.run("tick %d", s.oneOf(s.ticking)) }},
	{15, false, (*schedule).restart},
	{30, false, (*schedule).moveSnapshot},
	{15, false, (*schedule).recoverLosses},

	{30, true, func(s *schedule) { s.propose(s.leader()) }},
	{20, true, func(s *schedule) { s.mayOffer(s.leader()) }},
	{8, true, (*schedule).readBehindOffer},
	{3, true, (*schedule).offerAcrossChange},
	{30, true, func(s *schedule) { s.run("read %d %d", oneOf(s, s.node(), s.leader()), len(s.lines)) }},
	{12, true, func(s *schedule) { s.changeMembers(s.leader()) }},
	{10, true, (*schedule).calmDown},
	{10, true, (*schedule).elect},
	{30, true, func(s *schedule) { s.talk(s.leader(), s.node()) }},
	{4, true, func(s *schedule) { s.run("campaign %d", s.node()) }},
	{3, true, (*schedule).reportDeath},
	{4, true, (*schedule).freezeLeader},
	{3, true, (*schedule).readAcrossElection},
	{3, true, func(s *schedule) { s.run("transfer %d %d", s.leader(), s.node()) }},
	{3, true, func(s *schedule) { s.run("%s %d", oneOf(s, "unfit", "fit", "fit", "wake"), s.node()) }},
	{3, true, func(s *schedule) { s.run("unreachable %d %d", s.leader(), s.node()) }},
	{5, true, func(s *schedule) { s.run("sleep %d", s.leader()) }},
	{4, true, (*schedule).partition},
	{4, true, func(s *schedule) { s.run("%s", oneOf(s, "release", "hold "+s.route(), "hold "+s.route())) }},
	{4, true, func(s *schedule) { s.run("crash %d", oneOf(s, s.node(), s.leader())) }},
	{8, true, (*schedule).compact},
	{3, true, func(s *schedule) { s.run("relay %d %d", s.node(), s.node()) }},
	{3, true, (*schedule).wipe},
	{2, true, (*schedule).giveUp},
}

// playSchedule plays the schedule of a seed. It returns its lines, and what has failed or "".
func playSchedule(seed uint64, seen tally) (lines []string, failure string) {
	s := &schedule{Rand: rand.New(rand.NewPCG(seed, 1)), script: New(), installing: map[wire.NodeID]bool{}}
	count := seen.watchFor(s)
	s.script.watch = func(e *rafttest.Event) {
		s.noteInstall(e)
		count(e)
	}
	voters := oneOf(s, "1", "1,2", "1,2,3", "1,2,3", "1,2,3", "1,2,3,4", "1,2,3,4,5", "1,2,3,4,5")
	s.run("nodes %d voters=(%s) apply=manual seed=%d election=%d max-append=%d max-committed=%d inflight=%d keep=%d",
		max(3, strings.Count(voters, ",")+1+s.IntN(3)), voters, seed, 3+s.IntN(3),
		oneOf(s, 1, 64, 0), oneOf(s, 1, 0), oneOf(s, 2, 0), oneOf(s, 0, 0, 3))
	s.nodes = s.script.cluster.Nodes()
	s.disasterAt = s.IntN(2 * scheduleSteps)
	s.offers = s.IntN(8) > 0

	for step := 0; step < scheduleSteps && s.failure == ""; step++ {
		if step == 0 || s.IntN(phaseSteps) == 0 {
			s.beginPhase()
		}
		i, left := 0, s.IntN(s.total)
		for ; left >= s.weights[i]; i++ {
			left -= s.weights[i]
		}
		actions[i].do(s)
	}
	return s.lines, s.failure
}

func (s *schedule) noteInstall(e *rafttest.Event) {
	switch e.Kind {
	case rafttest.EventInstall:
		s.installing[e.Node] = true
	case rafttest.EventInstalled, rafttest.EventAbandoned, rafttest.EventCrash:
		delete(s.installing, e.Node)
	}
}

func (s *schedule) beginPhase() {
	s.weights, s.total = nil, 0
	for _, a := range actions {
		weight := a.weight * oneOf(s, 1, 1, 2)
		if a.rare {
			weight = a.weight * oneOf(s, 0, 0, 1, 3)
		}
		s.weights = append(s.weights, weight)
		s.total += weight
	}
	s.ticking, s.writing, s.applying = s.mostNodes(), s.mostNodes(), s.mostNodes()
	if s.IntN(2) == 0 {
		s.run("heal")
	}
}

// run adds one command to the schedule and carries it out.
func (s *schedule) run(format string, args ...any) {
	if s.failure == "" {
		line := fmt.Sprintf(format, args...)
		s.lines = append(s.lines, line)
		s.failure = runQuietly(s.script, line)
	}
}

func oneOf[T any](s *schedule, all ...T) T { return all[s.IntN(len(all))] }

func (s *schedule) oneOf(nodes []wire.NodeID) wire.NodeID { return oneOf(s, nodes...) }

func (s *schedule) node() wire.NodeID { return s.oneOf(s.nodes) }

func (s *schedule) route() string { return fmt.Sprintf("%d->%d", s.node(), s.node()) }

// mostNodes returns some of the nodes, and at least one.
func (s *schedule) mostNodes() []wire.NodeID {
	kept := s.node()
	return slices.DeleteFunc(slices.Clone(s.nodes), func(n wire.NodeID) bool { return n != kept && s.IntN(8) == 0 })
}

func (s *schedule) replica(n wire.NodeID) *rafttest.Replica {
	return s.script.cluster.Model().Replica(n)
}

func (s *schedule) leads(n wire.NodeID) bool {
	return s.replica(n).Alive && s.replica(n).Now.Role == raft.Leader
}

// ledTerm returns the term that n believes it leads, or 0.
func (s *schedule) ledTerm(n wire.NodeID) wire.Term {
	if !s.leads(n) {
		return 0
	}
	return s.replica(n).Now.Term
}

// leader returns a node that believes that it leads, or any node if there is none.
func (s *schedule) leader() wire.NodeID {
	leaders := slices.DeleteFunc(slices.Clone(s.nodes), func(n wire.NodeID) bool { return !s.leads(n) })
	if len(leaders) == 0 {
		return s.node()
	}
	return s.oneOf(leaders)
}

// latestLeader returns the node that leads the highest term, or any node if there is none.
func (s *schedule) latestLeader() wire.NodeID {
	return slices.MaxFunc(s.nodes, func(a, b wire.NodeID) int { return cmp.Compare(s.ledTerm(a), s.ledTerm(b)) })
}

// moveMessage delivers, loses or repeats a message, mostly an old one. The command describes the
// message instead of giving its number, so that it still fits when shrinking removes other lines.
func (s *schedule) moveMessage() {
	var moving []*wire.Message
	for i := range s.script.net {
		if p := &s.script.net[i]; !p.held {
			moving = append(moving, &p.m)
		}
	}
	if len(moving) == 0 {
		return
	}
	m := moving[s.IntN(min(len(moving), oneOf(s, 2, 2, 8, 1000)))]
	verb, count := "deliver", 1
	if s.IntN(15) == 0 {
		verb = oneOf(s, "drop", "dup")
	}
	if verb == "dup" {
		count = maxRepeated
	}
	kind := strings.Fields(rafttest.FormatMessage(&wire.Message{Type: m.Type}))[1]
	s.run("%s %d->%d type=%s term=%d index=%d n=%d", verb, m.From, m.To, kind, m.Term, m.Index, count)
}

func (s *schedule) persist() {
	if n := s.oneOf(s.writing); s.script.cluster.Disk(n).Pending() > 0 {
		s.run("persist %d 1", n)
	}
}

// calmDown lets all messages arrive and all writes end, which takes the group far in few lines.
func (s *schedule) calmDown() {
	s.run("settle")
	for _, n := range s.applying {
		s.run("apply %d 100", n)
	}
}

func (s *schedule) restart() {
	if n := s.node(); !s.replica(n).Alive && !s.script.lost[n] {
		s.run("restart %d finish", n) // refused if no install was cut short
		s.run("restart %d", n)
	}
}

// talk lets a leader and one other node talk for a few rounds, while all others stand still.
func (s *schedule) talk(leader, n wire.NodeID) {
	for range 1 + s.IntN(3) {
		s.run("persist %d", leader)
		s.run("deliver %d->%d", leader, n)
		s.run("persist %d", n)
		s.run("deliver %d->%d", n, leader)
	}
}

// elect has all nodes forget their leader, and lets one after the other campaign until one wins.
// Now and then it leaves a campaign to the other actions.
func (s *schedule) elect() {
	s.run("gone")
	for _, i := range s.Perm(len(s.nodes)) {
		if candidate := s.nodes[i]; !s.leads(candidate) {
			s.run("campaign %d", candidate)
			if s.IntN(8) > 0 {
				s.collectVotes(candidate)
			}
			if s.leads(candidate) {
				s.mayOffer(candidate)
				return
			}
		}
	}
}

// collectVotes takes a campaign to its end, before anything else can disturb it.
func (s *schedule) collectVotes(candidate wire.NodeID) {
	s.run("deliver from=%d type=pre-vote", candidate)
	s.run("deliver to=%d type=pre-vote-reply", candidate)
	s.run("persist %d", candidate)
	for _, n := range s.mostNodes() {
		s.run("deliver %d->%d type=vote", candidate, n)
		s.run("persist %d", n)
		s.run("deliver %d->%d type=vote-reply", n, candidate)
	}
}

// reportDeath tells most nodes that a leader has died, truly or not. They then campaign by rank.
func (s *schedule) reportDeath() {
	leader, verb := s.leader(), oneOf(s, "died", "lost")
	if s.IntN(2) == 0 {
		s.run("crash %d", leader)
	}
	for _, n := range s.mostNodes() {
		s.run("%s %d %d", verb, n, leader)
	}
}

// freezeLeader stops the clock of a leader for the rest of the phase, cuts it off from all nodes
// but one, and lets the others elect. What was on its way to it arrives later.
func (s *schedule) freezeLeader() {
	leader, companion := s.leader(), s.node()
	if len(s.ticking) > 1 {
		s.ticking = slices.DeleteFunc(s.ticking, func(n wire.NodeID) bool { return n == leader })
	}
	s.run("hold to=%d", leader)
	for _, n := range s.nodes {
		if n != companion {
			s.run("cut %d %d", leader, n)
		}
	}
	// These entries are mostly lost, and conflict with those of the next leader.
	s.run("propose %d size=1 count=%d", leader, oneOf(s, 0, 1, 8))
	s.mayOffer(leader)
	s.talk(leader, companion)
	s.elect()
	if s.IntN(4) == 0 {
		s.readBeforeRepair(oneOf(s, leader, companion))
	}
}

// readBeforeRepair lets the latest leader go on without n, and then has n read before any append
// has reached it. The read index may then name an entry of n's log that the leader has replaced.
func (s *schedule) readBeforeRepair(n wire.NodeID) {
	leader := s.latestLeader()
	s.run("cut %d", n)
	s.calmDown()
	s.propose(leader)
	s.run("persist %d", leader)
	s.run("heal")
	s.run("tick %d", leader)
	s.run("deliver %d->%d type=heartbeat", leader, n)
	s.run("read %d %d", n, len(s.lines))
	s.run("persist %d", n)
	s.run("deliver %d->%d type=read-index", n, leader)
	s.run("deliver %d->%d type=read-index-reply", leader, n)
}

// readAcrossElection lets a leader begin a round of reads, and holds the answers back while the
// others elect. A node that has missed the election then reads, and so meets that round.
func (s *schedule) readAcrossElection() {
	leader := s.leader()
	members := &s.replica(leader).Membership
	if !s.leads(leader) || len(members.Voters) < 3 {
		return
	}
	// The election must succeed without the asker.
	asker := s.oneOf(members.Members())
	if len(members.Voters) < 5 {
		asker = s.oneOf(append([]wire.NodeID{leader}, members.Learners...))
	}
	if s.IntN(2) == 0 {
		s.run("heal")
		s.calmDown()
	}

	s.run("read %d %d", oneOf(s, leader, asker), len(s.lines))
	s.run("deliver %d->%d type=read-index", asker, leader)
	s.run("deliver from=%d", leader)
	s.run("hold to=%d", leader)

	s.run("cut %d", leader)
	s.run("cut %d", asker)
	s.elect()
	s.run("heal")

	// The asker has forgotten its leader, and a heartbeat reminds it.
	s.run("tick %d", leader)
	s.run("deliver %d->%d", leader, asker)
	s.run("read %d %d", asker, len(s.lines))
	s.run("deliver %d->%d", asker, leader)
	s.run("release to=%d", leader)
	s.run("deliver to=%d", leader)
}

// propose gives n a command, for which a follower mostly waits.
func (s *schedule) propose(n wire.NodeID) {
	s.run("propose %d x%d", n, len(s.lines))
	s.mayOffer(n)
}

// mayOffer mostly asks n for an offer.
func (s *schedule) mayOffer(n wire.NodeID) {
	if s.offers && s.IntN(4) > 0 {
		s.run("offer %d", n)
	}
}

// readBehindOffer takes a new entry to one node, whose acknowledgement stays on its way, and then
// has any node read. Each of the two writes may be left unfinished.
func (s *schedule) readBehindOffer() {
	leader, origin, asker := s.leader(), s.node(), s.node()
	s.propose(leader)
	s.run("persist %d %d", leader, oneOf(s, 0, 100, 100, 100))
	s.run("deliver %d->%d", leader, origin)
	s.run("persist %d %d", origin, oneOf(s, 0, 100, 100, 100))

	s.run("read %d %d", asker, len(s.lines))
	s.run("deliver %d->%d type=read-index", asker, leader)
	s.run("deliver from=%d type=heartbeat", leader)
	s.run("deliver to=%d type=heartbeat-reply", leader)
	s.run("deliver %d->%d type=read-index-reply", leader, asker)
}

// offerAcrossChange has an entry follow a change of the membership, and lets the change take effect
// before that entry is committed. A transfer may keep the leader in a joint configuration, which it
// would otherwise begin to leave at once.
func (s *schedule) offerAcrossChange() {
	leader := s.leader()
	s.calmDown()
	s.changeMembers(leader)
	s.run("deliver from=%d", leader)
	for _, n := range s.nodes {
		s.run("persist %d", n)
	}
	s.propose(leader)
	s.run("deliver to=%d", leader)
	if s.IntN(2) == 0 {
		s.run("transfer %d %d", leader, s.node())
	}
	s.run("apply %d 100", leader)
	s.talk(leader, s.node())
}

func (s *schedule) partition() {
	s.run("heal")
	for range s.IntN(3) {
		s.run("cut %s", oneOf(s, s.leader().String(), s.node().String(), s.route()))
	}
}

// changeMembers asks a leader for a set of changes that are mostly legal by its membership.
func (s *schedule) changeMembers(leader wire.NodeID) {
	members := &s.replica(leader).Membership
	var changes []string
	for _, i := range s.Perm(len(s.nodes))[:oneOf(s, 1, 1, 2, 3)] {
		kind := oneOf(s, "add-learner", "add-learner", "promote")
		switch n := s.nodes[i]; {
		case members.IsLearner(n):
			kind = oneOf(s, "promote", "promote", "promote", "remove")
		case members.IsVoter(n) && len(members.Voters) < 3 && s.IntN(4) > 0:
			continue // most faults need three voters
		case members.IsVoter(n):
			kind = oneOf(s, "demote", "remove")
		}
		changes = append(changes, kind, s.nodes[i].String())
	}
	s.run("change %d %s", leader, strings.Join(changes, " "))
}

func (s *schedule) compact() {
	n := oneOf(s, s.node(), s.leader())
	s.run("compact %d %d", n, s.replica(n).Applied)
}

// moveSnapshot takes one step of a transfer or an install.
func (s *schedule) moveSnapshot() {
	leader, n := s.leader(), s.node()
	if s.replica(leader).Alive {
		s.run("send %d %d", leader, n) // refused unless n needs a snapshot
	}
	switch {
	case s.IntN(10) == 0:
		s.run("report %d %d %s", leader, n, oneOf(s, "progress", "sent", "failed"))
	case len(s.script.transit) > 0 && s.IntN(2) == 0:
		to := s.script.transit[0].Message.To
		s.run("%s %d", oneOf(s, "receive", "receive", "receive", "lose"), to)
		if s.IntN(4) > 0 {
			s.run("begin %d", to)
			s.voteDuringInstall(to)
		}
	default:
		s.run("%s %d", oneOf(s, "installed", "installed", "installed", "begin", "abandon"), n)
		if s.script.cluster.Stored(n) > s.replica(n).Durable.Last() && s.IntN(4) == 0 {
			s.run("crash %d", n) // the machine has the snapshot, and the log has not moved yet
		}
	}
}

// voteDuringInstall often has n asked for its vote, if it is installing a snapshot. Once a disaster
// is due, all nodes that have the snapshot's last entry are lost first, so only n knows of it.
func (s *schedule) voteDuringInstall(n wire.NodeID) {
	if !s.installing[n] {
		return
	}
	last := s.script.arrived[n].Message
	isLost := func(other wire.NodeID) bool {
		r := s.replica(other)
		return other != n && (!r.Alive || r.View.At(last.Index).Term == last.LogTerm)
	}
	candidates := slices.DeleteFunc(slices.Clone(s.nodes), func(c wire.NodeID) bool { return c == n || isLost(c) })
	if len(candidates) == 0 || !s.beginDisaster() {
		if s.IntN(4) == 0 {
			s.elect()
		}
		return
	}

	for _, other := range s.nodes {
		if isLost(other) {
			s.run("give-up %d", other)
		}
	}
	s.run("heal")
	for _, candidate := range candidates {
		s.run("gone")
		s.run("rescue %d", candidate)
		s.collectVotes(candidate)
		if s.leads(candidate) {
			return
		}
	}
}

// wipe destroys a disk, unless one is lost already. More would mostly end all progress. The replica
// is often rebuilt at once, while a deposed leader and old messages are still there.
func (s *schedule) wipe() {
	n := s.node()
	members := &s.replica(s.leader()).Membership
	if len(s.script.lost) == 0 && (len(members.Voters) > 2 || !members.IsVoter(n)) {
		s.run("wipe %d", n)
	}
	if s.script.lost[n] && s.IntN(2) == 0 {
		s.freezeLeader()
	}
	for range oneOf(s, 0, 6, 6) {
		if s.script.lost[n] {
			s.bringBack(n)
			s.calmDown()
		}
	}
}

// beginDisaster reports whether nodes may be given up now. If so, it puts the next disaster off.
func (s *schedule) beginDisaster() bool {
	if len(s.lines) < s.disasterAt {
		return false
	}
	s.disasterAt += scheduleSteps / 3
	s.hadDisaster = true
	return true
}

// giveUp loses some nodes for ever, among them a leader and all without a disk. Half of the time
// the survivors are those whose logs differ from the leader's, since they have most to disagree on.
func (s *schedule) giveUp() {
	if !s.beginDisaster() {
		return
	}
	leader, spared, sparesLaggards := s.leader(), s.node(), s.IntN(2) == 0
	for _, n := range s.nodes {
		strikes := n == leader || s.IntN(2) == 0
		if sparesLaggards {
			strikes = slices.Equal(s.replica(n).View, s.replica(leader).View)
		}
		if s.script.lost[n] || n != spared && strikes {
			s.run("give-up %d", n)
		}
	}
	s.run("heal")
}

// recoverLosses does what a host does next about a lost majority or a lost disk.
func (s *schedule) recoverLosses() {
	n, leader := s.node(), s.leader()
	switch {
	case s.hadDisaster && s.replica(n).Alive && (s.IntN(20) == 0 || !s.leads(leader)):
		s.run("gone")
		s.run("rescue %d", n)
		if s.IntN(4) > 0 {
			s.collectVotes(n)
		}
	case !s.hadDisaster && s.script.lost[n]:
		s.bringBack(n)
	}
}

// bringBack takes the next of the steps by which the wiped node n is removed, added and rebuilt.
func (s *schedule) bringBack(n wire.NodeID) {
	leader := s.latestLeader()
	if !s.replica(leader).Membership.Contains(n) {
		s.run("change %d add-learner %d", leader, n)
		return
	}
	s.run("rebuild %d", n) // refused unless n was removed and added since
	if s.script.lost[n] {
		s.run("change %d remove %d", leader, n)
		return
	}
	// An empty replica knows no term, so it matters who reaches it first.
	s.run("heal")
	for _, i := range s.Perm(len(s.nodes))[:s.IntN(len(s.nodes))] {
		if first := s.nodes[i]; first != leader {
			s.propose(first)
			s.run("read %d %d", first, len(s.lines))
			s.run("%s %d", oneOf(s, "campaign", "tick"), first)
			s.talk(first, n)
		}
	}
}
