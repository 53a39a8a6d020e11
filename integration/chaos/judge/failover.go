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
	// Removes lists the nodes that the fault kills, pauses or cuts off completely. It is empty for
	// any other fault, such as one of a disk, which excuses every write that it overlaps.
	Removes []int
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
	// Promises says that the upgrade level is one at which writes survive their leader.
	Promises bool
	// Snapshots is how many snapshots the process has installed, in all groups.
	Snapshots int
}

// exemption says why the promise does not cover a write. It is empty if the promise does.
type exemption string

const (
	belowLevel   exemption = "below level 6"
	ownNode      exemption = "at a struck node"
	noReplica    exemption = "without a steady replica"
	otherFault   exemption = "under another fault"
	noMajority   exemption = "without a majority"
	starved      exemption = "beside a starved node"
	longElection exemption = "in a long election"
	snapshot     exemption = "where a snapshot may have come"
)

// Failovers judges the promise that a write at a node with a replica returns its result although
// the leader crashes, hangs or is cut off. It looks at the writes that were under way between the
// fault of their group's leader and the time when their node knew a successor. Such a write must
// succeed, unless it has an exemption. Missing evidence is an exemption too.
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
	judged   map[exemption]int
}

// NewFailovers returns a judge without evidence. catalog is the name of group 0 in the views.
func (b *Board) NewFailovers(catalog string) *Failovers {
	return &Failovers{board: b, catalog: catalog, judged: map[exemption]int{}}
}

// AddWrite records a write that has ended.
func (f *Failovers) AddWrite(w Write) { add(f, &f.writes, w) }

// AddFault records a fault from which the cluster has healed.
func (f *Failovers) AddFault(fault Fault) { add(f, &f.faults, fault) }

// AddView records a node's view of a group.
func (f *Failovers) AddView(v View) { add(f, &f.views, v) }

// AddReading records a node's metrics.
func (f *Failovers) AddReading(r Reading) { add(f, &f.readings, r) }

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

// Summary says how many writes were covered, and why the others were not.
func (f *Failovers) Summary() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	all := 0
	var exempt []string
	for _, why := range slices.Sorted(maps.Keys(f.judged)) {
		all += f.judged[why]
		if why != "" {
			exempt = append(exempt, fmt.Sprintf("%d %s", f.judged[why], why))
		}
	}
	return fmt.Sprintf("%d of %d writes under way across a leader's fault were covered; exempt: %s",
		f.judged[""], all, cmp.Or(strings.Join(exempt, ", "), "none"))
}

func (f *Failovers) judge(w Write) {
	e, found := f.electionDuring(w)
	if !found {
		return
	}
	why := f.exemptionOf(w, e)
	f.judged[why]++
	if why != "" {
		return
	}

	f.board.Count(SurvivesLeader, 1)
	if w.Err != nil {
		since := func(t time.Time) float64 { return t.Sub(e.cause.Begin).Seconds() }
		f.board.Reject(SurvivesLeader,
			"%s lost its leader %d by %s; a write at node %d began at %+.2f s and failed at %+.2f s, "+
				"and that node knew the leader %d by %+.2f s: %v",
			w.Group, e.before.Leader, e.cause.Name, w.Node, since(w.Begin), since(w.End),
			e.after.Leader, since(e.after.At), w.Err)
	}
}

// election is the replacement of a leader that a fault has removed.
type election struct {
	cause Fault
	// before is the last view before the fault, and after is the first with a successor. If there
	// was none in time, after is zero.
	before, after View
}

// end returns when the election was over, or was given up on.
func (e election) end() time.Time {
	if e.after.Leader == 0 {
		return e.cause.Begin.Add(maxElection)
	}
	return e.after.At
}

// electionDuring returns an election in w's group during which w was under way.
func (f *Failovers) electionDuring(w Write) (election, bool) {
	for _, fault := range f.faults {
		if w.End.Before(fault.Begin) || w.Begin.After(fault.Begin.Add(maxElection)) {
			continue
		}
		e := election{cause: fault, before: f.viewBefore(w.Group, w.Node, fault.Begin)}
		if !slices.Contains(fault.Removes, e.before.Leader) {
			continue
		}
		for _, v := range f.viewsOf(w.Group, w.Node, fault.Begin, fault.Begin.Add(maxElection)) {
			if v.Leader != 0 && v.Term > e.before.Term {
				e.after = v
				break
			}
		}
		if w.Begin.Before(e.end()) {
			return e, true
		}
	}
	return election{}, false
}

// exemptionOf looks at all that happened from the last view before w and e until both were over.
func (f *Failovers) exemptionOf(w Write, e election) exemption {
	from := slices.MinFunc([]time.Time{w.Begin, e.before.At}, time.Time.Compare)
	to := slices.MaxFunc([]time.Time{w.End, e.end()}, time.Time.Compare)
	first, last := f.readingsAround(w)
	removed, disturbed := f.faultsBetween(from, to, e)
	voters := e.before.Voters
	working := without(voters, removed)
	catalogVoters := f.viewBefore(f.catalog, w.Node, e.cause.Begin).Voters

	hasMoved := func(v View) bool { return v.Moving || !slices.Equal(v.Voters, voters) }
	isSilent := func(node int) bool { return f.longestSilence(w.Group, node, from, to) > maxSilence }
	switch {
	case !first.Promises:
		return belowLevel
	case slices.Contains(removed, w.Node):
		return ownNode
	case !slices.Contains(voters, w.Node), slices.ContainsFunc(f.viewsOf(w.Group, w.Node, from, to), hasMoved):
		return noReplica
	case disturbed:
		return otherFault
	case 2*len(working) <= len(voters), 2*len(without(catalogVoters, removed)) <= len(catalogVoters):
		return noMajority
	case slices.ContainsFunc(working, isSilent):
		return starved
	case e.after.Leader == 0:
		return longElection
	case last.Pid != first.Pid, last.Snapshots != first.Snapshots:
		return snapshot
	}
	return ""
}

// faultsBetween returns the nodes that faults have removed in a period. disturbed reports a fault
// of another sort, or one that has removed e's successor too.
func (f *Failovers) faultsBetween(from, to time.Time, e election) (removed []int, disturbed bool) {
	for _, fault := range f.faults {
		if fault.Begin.After(to) || fault.Healed.Before(from) {
			continue
		}
		removed = append(removed, fault.Removes...)
		// A successor may be removed before any view shows it, so each later fault at a voter
		// counts.
		isVoter := func(node int) bool { return node != e.before.Leader && slices.Contains(e.before.Voters, node) }
		strikesAgain := fault.Begin.After(e.cause.Begin) &&
			(slices.ContainsFunc(fault.Removes, isVoter) || slices.Contains(fault.Removes, e.after.Leader))
		disturbed = disturbed || len(fault.Removes) == 0 || strikesAgain
	}
	return removed, disturbed
}

// readingsAround returns the last reading of w's node before w, and the first after it. One that is
// missing is zero.
func (f *Failovers) readingsAround(w Write) (before, after Reading) {
	for _, r := range f.readings {
		switch {
		case r.Node != w.Node:
		case r.At.Before(w.Begin):
			before = r
		case r.At.After(w.End):
			return before, r
		}
	}
	return before, Reading{}
}

// viewBefore returns a node's last view of a group before t, or the zero View.
func (f *Failovers) viewBefore(group string, node int, t time.Time) View {
	views := f.viewsOf(group, node, time.Time{}, t)
	if len(views) == 0 {
		return View{}
	}
	return views[len(views)-1]
}

func (f *Failovers) viewsOf(group string, node int, from, to time.Time) (views []View) {
	for _, v := range f.views {
		if v.Node == node && v.Group == group && !v.At.Before(from) && !v.At.After(to) {
			views = append(views, v)
		}
	}
	return views
}

// longestSilence returns the longest part of a period without a view from the node.
func (f *Failovers) longestSilence(group string, node int, from, to time.Time) (longest time.Duration) {
	last := from
	for _, v := range f.viewsOf(group, node, from, to) {
		longest = max(longest, v.At.Sub(last))
		last = v.At
	}
	return max(longest, to.Sub(last))
}

func without(nodes, removed []int) []int {
	return slices.DeleteFunc(slices.Clone(nodes), func(node int) bool { return slices.Contains(removed, node) })
}
