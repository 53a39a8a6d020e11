package judge

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// maxElection is how soon after a leader's fault a node must know a successor for its writes to
	// be covered. A node gives a request up after 7 s, and split votes can use that time up.
	maxElection = 4 * time.Second
	// followerWindow is for how long after a follower's fault writes are judged. Within that time,
	// the nodes notice the fault and end their connections to it.
	followerWindow = 2 * time.Second
	// maxSilence is the longest time between two views of a node that works. The views come every
	// 0.4 to 0.8 s. A node that misses one lacks processor time, and is as good as paused.
	maxSilence = 1100 * time.Millisecond
	// failoverMemory is how long Failovers keeps its evidence. It far exceeds a write's timeout.
	failoverMemory = time.Minute
)

// Write is a write whose client has waited for as long as the node wanted.
type Write struct {
	Group      string
	Node       int
	Begin, End time.Time
	Err        error
}

// Fault is a fault that can disturb writes. It counts until the cluster has healed from it.
type Fault struct {
	Name          string
	Begin, Healed time.Time
	// Removes lists the nodes that the fault kills, pauses or cuts off completely.
	Removes []int
	// Impairs lists the nodes that it harms in another way, such as by their disk or clock. Nothing
	// is expected of them, and nothing of a group that one of them leads. A fault with neither list,
	// such as a loss of packets, excuses every write that it overlaps.
	Impairs []int
}

// View is what a node has said about one group at one time.
type View struct {
	Group  string
	Node   int
	At     time.Time
	Leader int // 0 if the node knows none
	Term   uint64
	Voters []int
	Moving bool // the group's replicas are being moved
}

// Reading is what a node's metrics have said at one time.
type Reading struct {
	Node, Pid int
	At        time.Time
	// Snapshots is how many snapshots the process has installed, in all groups.
	Snapshots int
}

// exemption says why the promise does not cover a write. It is empty if the promise does.
type exemption string

const (
	ownNode      exemption = "at a struck node"
	noMajority   exemption = "without a majority"
	moving       exemption = "while replicas move"
	otherFault   exemption = "under another fault"
	starved      exemption = "beside a starved node"
	longElection exemption = "in a long election"
	snapshot     exemption = "where a snapshot may have come"
)

// Failovers judges the promise that a write at a surviving node returns its result although a node
// with a replica crashes, hangs or is cut off. It looks at the writes that were under way between
// the fault of their group's leader and the time when a successor was known, or just after the
// fault of a follower. Such a write must succeed, unless it has an exemption. Missing evidence is
// an exemption too.
//
// An exemption never depends on the write's outcome, so the count of the covered writes shows how
// much was tested. Each kind of evidence is added in the order of time. Failovers is safe for
// concurrent use.
type Failovers struct {
	board *Board
	// catalog names group 0. Nodes need it to accept each other's requests.
	catalog string

	mu       sync.Mutex
	writes   []Write // those that are not judged yet
	faults   []Fault
	views    []View
	readings []Reading
	// atLeaders and atFollowers count the judged writes, by whose fault they have met.
	atLeaders, atFollowers coverage
	// tests counts the calls of AddTest once there are readings, which etcd never gives.
	tests int
}

// NewFailovers returns a judge without evidence. catalog is the name of group 0 in the views.
func (b *Board) NewFailovers(catalog string) *Failovers {
	return &Failovers{board: b, catalog: catalog}
}

// AddWrite records a write that has ended.
func (f *Failovers) AddWrite(w Write) { add(f, &f.writes, w) }

// AddFault records a fault from which the cluster has healed.
func (f *Failovers) AddFault(fault Fault) { add(f, &f.faults, fault) }

// AddView records a node's view of a group.
func (f *Failovers) AddView(v View) { add(f, &f.views, v) }

// AddReading records a node's metrics.
func (f *Failovers) AddReading(r Reading) { add(f, &f.readings, r) }

// AddTest records that a step begins which only takes a leader away, under load.
func (f *Failovers) AddTest() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.readings) > 0 {
		f.tests++
	}
}

// Stats returns what Board.LoadStats must demand of this judge at the end of a run.
func (f *Failovers) Stats() LoadStats {
	f.mu.Lock()
	defer f.mu.Unlock()
	return LoadStats{LeadersLost: f.tests, CoveredAtLeaders: f.atLeaders.covered}
}

func add[T any](f *Failovers, list *[]T, item T) {
	f.mu.Lock()
	defer f.mu.Unlock()
	*list = append(*list, item)
}

// Judge judges the writes that have ended before t. The caller has added all faults that began
// before t, and readings from after t.
func (f *Failovers) Judge(t time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var later []Write
	for _, w := range f.writes {
		if w.End.Before(t) {
			f.judge(w)
		} else {
			later = append(later, w)
		}
	}
	f.writes = later

	old := t.Add(-failoverMemory)
	f.faults = slices.DeleteFunc(f.faults, func(fault Fault) bool { return fault.Healed.Before(old) })
	f.views = slices.DeleteFunc(f.views, func(v View) bool { return v.At.Before(old) })
	f.readings = slices.DeleteFunc(f.readings, func(r Reading) bool { return r.At.Before(old) })
}

// coverage counts judged writes.
type coverage struct {
	covered int
	// withoutReplica counts those of the covered writes whose node had no replica.
	withoutReplica int
	exempt         map[exemption]int
}

func (c *coverage) count(why exemption, hasReplica bool) {
	if why != "" {
		if c.exempt == nil {
			c.exempt = map[exemption]int{}
		}
		c.exempt[why]++
		return
	}
	c.covered++
	if !hasReplica {
		c.withoutReplica++
	}
}

// String sets the covered writes against those of which the promise speaks. It does not speak of a
// write whose own node or majority is gone, so these are listed apart.
func (c *coverage) String() string {
	promised := c.covered
	var exempt []string
	for _, why := range slices.Sorted(maps.Keys(c.exempt)) {
		if why != ownNode && why != noMajority {
			promised += c.exempt[why]
			exempt = append(exempt, fmt.Sprintf("%d %s", c.exempt[why], why))
		}
	}
	return fmt.Sprintf("%d of %d writes were covered, %d of them without a replica (exempt: %s), "+
		"and nothing is promised for %d %s and %d %s",
		c.covered, promised, c.withoutReplica, cmp.Or(strings.Join(exempt, ", "), "none"),
		c.exempt[ownNode], ownNode, c.exempt[noMajority], noMajority)
}

// Summary says how many writes were covered, and why the others were not.
func (f *Failovers) Summary() (atLeaders, atFollowers string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.atLeaders.String(), f.atFollowers.String()
}

func (f *Failovers) judge(w Write) {
	l, found := f.lossDuring(w)
	if !found {
		return
	}
	counts, role := &f.atFollowers, "a follower"
	if l.ofLeader() {
		counts, role = &f.atLeaders, "its leader"
	}
	why := f.exemptionOf(w, l)
	counts.count(why, l.isVoter(w.Node))
	if why != "" {
		return
	}

	f.board.Count(SurvivesLeader, 1)
	if w.Err == nil {
		return
	}
	since := func(t time.Time) float64 { return t.Sub(l.cause.Begin).Seconds() }
	successor := ""
	if l.ofLeader() {
		successor = fmt.Sprintf(", and node %d knew the leader %d by %+.2f s",
			l.after.Node, l.after.Leader, since(l.after.At))
	}
	f.board.Reject(SurvivesLeader,
		"%s, with the voters %v and the leader %d, lost %s by %s at %v; "+
			"a write at node %d began at %+.2f s and failed at %+.2f s%s: %v",
		w.Group, l.before.Voters, l.before.Leader, role, l.cause.Name, l.cause.Removes,
		w.Node, since(w.Begin), since(w.End), successor, w.Err)
}

// loss is the removal of a group's leader or follower by a fault.
type loss struct {
	cause Fault
	// before is the leader's last view before the fault. after is the first view with a successor.
	// It is zero if there was none in time, or if the leader has stayed.
	before, after View
}

func (l loss) ofLeader() bool { return slices.Contains(l.cause.Removes, l.before.Leader) }

func (l loss) isVoter(node int) bool { return slices.Contains(l.before.Voters, node) }

// end returns when the group had got over the loss, or was given up on.
func (l loss) end() time.Time {
	switch {
	case !l.ofLeader():
		return l.cause.Begin.Add(followerWindow)
	case l.after.Leader == 0:
		return l.cause.Begin.Add(maxElection)
	}
	return l.after.At
}

// lossDuring returns a loss in w's group during which w was under way. It prefers that of a leader.
func (f *Failovers) lossDuring(w Write) (ofFollower loss, found bool) {
	for _, fault := range f.faults {
		if w.End.Before(fault.Begin) || w.Begin.After(fault.Begin.Add(maxElection)) {
			continue
		}
		l := loss{cause: fault, before: f.leadersViewBefore(w.Group, fault.Begin)}
		if l.ofLeader() {
			l.after = f.successorFor(w, l)
		}
		if !slices.ContainsFunc(fault.Removes, l.isVoter) || !w.Begin.Before(l.end()) {
			continue
		}
		if l.ofLeader() {
			return l, true
		}
		ofFollower, found = l, true
	}
	return ofFollower, found
}

// successorFor returns the first view in which the lost leader has a successor, or the zero View.
// It is a view of w's node if that has a replica, and otherwise one of any node.
func (f *Failovers) successorFor(w Write, l loss) View {
	for _, v := range f.viewsOf(w.Group, l.cause.Begin, l.cause.Begin.Add(maxElection)) {
		counts := v.Node == w.Node || !l.isVoter(w.Node)
		if counts && v.Leader != 0 && v.Term > l.before.Term {
			return v
		}
	}
	return View{}
}

// exemptionOf looks at all that happened from the last view before w and l until w had ended, and
// an election too.
func (f *Failovers) exemptionOf(w Write, l loss) exemption {
	from := slices.MinFunc([]time.Time{w.Begin, l.before.At}, time.Time.Compare)
	to := w.End
	if l.ofLeader() && l.end().After(to) {
		to = l.end()
	}
	faults := f.faultsBetween(from, to)
	var struck []int
	for _, fault := range faults {
		struck = slices.Concat(struck, fault.Removes, fault.Impairs)
	}
	views := f.viewsOf(w.Group, from, to)
	voters := l.before.Voters
	working := without(voters, struck)
	catalogVoters := f.leadersViewBefore(f.catalog, l.cause.Begin).Voters

	// witnesses are the nodes whose replicas tell the outcome of w, if its answer is lost.
	witnesses := []int{w.Node}
	if !l.isVoter(w.Node) {
		witnesses = working
	}

	hasMoved := func(v View) bool { return v.Moving || !slices.Equal(v.Voters, voters) }
	disturbs := func(fault Fault) bool { return l.isDisturbedBy(fault, views) }
	isSilent := func(node int) bool { return f.longestSilence(node, from, to) > maxSilence }
	mayHaveJumped := func(node int) bool {
		first, last := f.readingsAround(node, w)
		return first.Pid == 0 || last.Pid != first.Pid || last.Snapshots != first.Snapshots
	}
	switch {
	case slices.Contains(struck, w.Node):
		return ownNode
	case 2*len(working) <= len(voters), 2*len(without(catalogVoters, struck)) <= len(catalogVoters):
		return noMajority
	case slices.ContainsFunc(views, hasMoved):
		return moving
	case slices.ContainsFunc(faults, disturbs):
		return otherFault
	case isSilent(w.Node), slices.ContainsFunc(working, isSilent):
		return starved
	case l.ofLeader() && l.after.Leader == 0:
		return longElection
	case slices.ContainsFunc(witnesses, mayHaveJumped):
		return snapshot
	}
	return ""
}

func (f *Failovers) faultsBetween(from, to time.Time) []Fault {
	return slices.DeleteFunc(slices.Clone(f.faults), func(fault Fault) bool {
		return fault.Begin.After(to) || fault.Healed.Before(from)
	})
}

// isDisturbedBy reports whether fault may have kept the group from getting over the loss, although
// a majority works. views are the group's views of that time.
func (l loss) isDisturbedBy(fault Fault, views []View) bool {
	struck := slices.Concat(fault.Removes, fault.Impairs)
	leaderImpaired := slices.Contains(fault.Impairs, l.before.Leader)
	isLater := fault.Begin.After(l.cause.Begin)
	hasImpairedSuccessor := func(v View) bool {
		return v.Term > l.before.Term && slices.Contains(fault.Impairs, v.Leader)
	}
	switch {
	case len(struck) == 0, slices.ContainsFunc(views, hasImpairedSuccessor):
		return true
	case !l.ofLeader():
		return slices.Contains(struck, l.before.Leader)
	case leaderImpaired && !isLater:
		return true
	}

	// A successor may be struck before any view shows it. That leaves a term without a known leader.
	skippedTerm := l.after.Leader == 0 || l.after.Term > l.before.Term+1
	strikesCandidate := slices.ContainsFunc(without(struck, l.cause.Removes), l.isVoter)
	return (isLater && slices.Contains(fault.Removes, l.after.Leader)) || (skippedTerm && strikesCandidate)
}

// readingsAround returns the last reading of a node before w, and the first after it. One that is
// missing is zero.
func (f *Failovers) readingsAround(node int, w Write) (before, after Reading) {
	for _, r := range f.readings {
		switch {
		case r.Node != node:
		case r.At.Before(w.Begin):
			before = r
		case r.At.After(w.End):
			return before, r
		}
	}
	return before, Reading{}
}

// leadersViewBefore returns the last view before t of the group's latest leader, or the zero View.
func (f *Failovers) leadersViewBefore(group string, t time.Time) (latest View) {
	for _, v := range f.viewsOf(group, time.Time{}, t) {
		if v.Leader == v.Node && v.Term >= latest.Term {
			latest = v
		}
	}
	return latest
}

func (f *Failovers) viewsOf(group string, from, to time.Time) (views []View) {
	for _, v := range f.views {
		if v.Group == group && !v.At.Before(from) && !v.At.After(to) {
			views = append(views, v)
		}
	}
	return views
}

// longestSilence returns the longest part of a period without a view from the node. Every node has
// a view of group 0.
func (f *Failovers) longestSilence(node int, from, to time.Time) (longest time.Duration) {
	last := from
	for _, v := range f.viewsOf(f.catalog, from, to) {
		if v.Node == node {
			longest = max(longest, v.At.Sub(last))
			last = v.At
		}
	}
	return max(longest, to.Sub(last))
}

func without(nodes, removed []int) []int {
	return slices.DeleteFunc(slices.Clone(nodes), func(node int) bool { return slices.Contains(removed, node) })
}
