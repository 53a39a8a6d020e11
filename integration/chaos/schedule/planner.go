package schedule

import (
	"math/rand/v2"
	"slices"
	"time"
)

// reported are the faults that status and health must report.
var reported = []Kind{Kill, Pause, Partition, HungDisk, FullDisk}

// runAlone are the faults whose judges wait for the cluster's own repair, which another fault could hold up or stand in for.
var runAlone = []Kind{SlowSyncs, Rot, DamageAll, BucketLoses, CatalogDown, DeadNameServer, CrashLoop, ColdLogins}

// planner makes one step after the other.
type planner struct {
	Config
	rand *rand.Rand
	deck []Kind
	// members is the size of the cluster after the steps so far, and old how many of them run the released version.
	members, old int
	// turns counts the faults of each kind, which chooses the variant.
	turns map[Kind]int
}

// step returns the next step. It reports false if the kinds make none.
func (d *planner) step() (Step, bool) {
	s := Step{Members: d.members, AtLeader: d.chance(2, 3), Seed: d.rand.Uint64()}
	if d.old > 0 {
		return d.upgrade(s), true
	}
	if len(d.deck) == 0 {
		d.shuffle()
	}
	if len(d.deck) == 0 {
		return s, false
	}
	want := 1
	switch {
	case d.Alone:
	case d.chance(3, 4):
		want = 3 + d.rand.IntN(maxFaults-2)
	case d.chance(1, 2): // status is judged only on a lone fault of a reported kind, so one of those comes first
		i := max(0, slices.Index(d.deck, reported[d.rand.IntN(len(reported))]))
		d.deck[0], d.deck[i] = d.deck[i], d.deck[0]
	}
	for i := 0; i < len(d.deck) && len(s.Faults) < want; {
		if d.add(&s, d.deck[i]) {
			d.deck = slices.Delete(d.deck, i, i+1)
		} else {
			i++
		}
	}
	s.AtLeader = s.AtLeader || d.Alone || s.Faults[0].Kind == PauseCut
	// A crash point is reached only under load.
	s.Asleep = slices.Contains(d.Kinds, Sleep) && s.Faults[0].Kind.Family() != "crash" && d.chance(1, 8)
	s.SlowSyncs = s.Faults[0].Kind == SlowSyncs || !d.Alone && slices.Contains(d.Kinds, SlowSyncs) && d.chance(1, 4)
	s.AwaitReport = !d.Alone && !s.Asleep && len(s.Faults) == 1 && len(s.Faults[0].Ranks) == 1 &&
		slices.Contains(reported, s.Faults[0].Kind)
	return s, true
}

// upgrade makes s replace the program of one more node. The run begins with these steps, and adds only kills to them: the released
// versions have bugs that have been fixed since.
func (d *planner) upgrade(s Step) Step {
	d.old--
	s.AtLeader = false // the driver ranks a node of the old version first
	s.Faults = []Fault{{Kind: Upgrade, Ranks: []int{0}}}
	if !d.Alone && slices.Contains(d.Kinds, Kill) && d.chance(1, 2) {
		d.add(&s, Kill)
	}
	return s
}

func (d *planner) shuffle() {
	for _, k := range d.Kinds {
		cards := k.traits().cards
		if d.Alone { // a table of gaps needs as many of one kind as of another
			cards = min(cards, 1)
		}
		d.deck = append(d.deck, slices.Repeat([]Kind{k}, cards)...)
	}
	d.rand.Shuffle(len(d.deck), func(i, j int) { d.deck[i], d.deck[j] = d.deck[j], d.deck[i] })
}

// add adds a fault of kind k to s, if it goes with those that are there. The first always does.
func (d *planner) add(s *Step, k Kind) bool {
	k = d.possible(k)
	if slices.ContainsFunc(s.Faults, func(f Fault) bool { return clash(f.Kind, k) }) {
		return false
	}
	t := k.traits()
	f := Fault{Kind: k}
	if len(t.variants) > 0 {
		f.Variant = t.variants[(int(d.Seed%1000)+d.turns[k])%len(t.variants)]
	}
	var ok bool
	if f.Ranks, ok = d.ranks(s, f); !ok {
		return false
	}
	if len(s.Faults) > 0 {
		f.After = d.between(0, stagger.Seconds())
	}
	f.For, f.Seed = d.between(t.shortest, t.longest), d.rand.Uint64()
	s.Faults = append(s.Faults, f)
	d.turns[k]++
	switch k {
	case Join:
		d.members++
	case Leave:
		d.members--
	}
	return true
}

// possible replaces a change of members that the size of the cluster does not allow by the one that makes way for it.
func (d *planner) possible(k Kind) Kind {
	switch {
	case k == Join && d.members > d.Nodes:
		return Leave
	case k == Leave && d.members == d.Nodes, (k == Drain || k == DeadNode) && d.members <= d.Replication:
		return Join
	}
	return k
}

// clash reports whether a step that has a fault of kind a cannot take one of kind b.
func clash(a, b Kind) bool {
	x, y := a.traits().class, b.traits().class
	switch {
	case b.Family() == "crash": // it comes first, because rank 0 is chosen to pass the point
		return true
	case a == PauseCut, b == PauseCut: // it tests something only if the others can replace the leader meanwhile
		return true
	case a.Family() == "placement", b.Family() == "placement": // the others must go on serving, which is judged
		return true
	case slices.Contains(runAlone, a), slices.Contains(runAlone, b):
		return true
	case a == ImportKeyspace && y == destroy, b == ImportKeyspace && x == destroy: // for a moment, an import has one copy
		return true
	case x == mild || y == mild:
		return a == b || a.Family() == b.Family() && (a.Family() == "clock" || a.Family() == "keyspaces")
	case x == cuts || y == cuts:
		return x == y
	case x == destroy || y == destroy:
		return true
	}
	return x == moves && y == moves
}

// ranks chooses the nodes of f. It reports false if the other faults of s have left too few.
func (d *planner) ranks(s *Step, f Fault) ([]int, bool) {
	all := make([]int, s.Members)
	for i := range all {
		all[i] = i
	}
	if len(s.Faults) > 0 && d.chance(1, 2) { // otherwise it strikes rank 0 too, if it may
		d.rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	}
	switch class := f.Kind.traits().class; {
	case f.Kind == Join, f.Kind == DamageAll, f.Kind == CatalogDown, f.Kind == CrashLoop, f.Kind.Family() == "keyspaces":
		return nil, true
	case f.Kind == Bridge:
		return all[:1+(s.Members-1)/2], true
	case class == cuts:
		return all[:1+d.rand.IntN((s.Members-1)/2)], true
	case class == mild && f.Kind.Family() == "network":
		return all, true
	case class == mild:
		return all[:1], true
	}
	killable := s.Members
	if d.Spare {
		killable--
	}
	free := slices.DeleteFunc(all, func(rank int) bool { return rank >= killable || s.taken(rank) })
	n := 1
	switch f.Kind {
	case KillMajority:
		n = s.Members/2 + 1
	case KillAll, PowerCutAll, DeadNameServer, ColdLogins:
		n = killable
	case FlipBit, CutFile:
		// Two nodes must be a minority of every group. A keyspace's file is exempt: a node rebuilds it from its own log.
		if (d.Replication >= 5 || f.Variant == KeyspaceFile) && d.chance(1, 2) {
			n = 2
		}
	}
	return free[:min(n, len(free))], n <= len(free)
}

// taken reports whether a fault of s has the node of that rank to itself.
func (s *Step) taken(rank int) bool {
	return slices.ContainsFunc(s.Faults, func(f Fault) bool { return f.Kind.traits().class >= stops && slices.Contains(f.Ranks, rank) })
}

func (d *planner) chance(n, of int) bool { return d.rand.IntN(of) < n }

// between draws a duration from a range of seconds.
func (d *planner) between(shortest, longest float64) time.Duration {
	lo, hi := int(shortest*100), int(longest*100)
	return time.Duration(lo+d.rand.IntN(hi-lo+1)) * 10 * time.Millisecond
}
