package schedule

import (
	"math/rand/v2"
	"slices"
	"time"
)

// reported are the faults that status and health must report.
var reported = []Kind{Kill, Pause, Partition, HungDisk, FullDisk}

// runAlone are the faults whose judges wait for the cluster's own repair, which another fault could
// hold up or stand in for.
var runAlone = []Kind{SlowSyncs, Rot, DamageAll, BucketLoses, CatalogDown, DeadNameServer, CrashLoop, ColdLogins}

// planner makes one step after the other.
type planner struct {
	Config
	rand *rand.Rand
	deck []Kind
	// members is the size of the cluster after the steps so far, and old how many of them run the
	// released version.
	members, old int
	// away says that the steps so far leave the moving tenant at the other site.
	away bool
	// turns counts the faults of each kind, which chooses the variant.
	turns map[Kind]int
}

// step returns the next step. It reports false if the kinds make none.
func (p *planner) step() (Step, bool) {
	s := Step{Members: p.members, AtLeader: p.chance(2, 3), Seed: p.rand.Uint64()}
	if p.old > 0 {
		return p.upgrade(s), true
	}
	if len(p.deck) == 0 {
		p.shuffle()
	}
	if len(p.deck) == 0 {
		return s, false
	}

	want := 1
	switch {
	case p.Alone:
	case p.deck[0].Switches(): // a switch is worth its time only under other faults
		want = maxFaults
	case p.chance(3, 4):
		want = 3 + p.rand.IntN(maxFaults-2)
	case p.chance(1, 2):
		// status is judged only on a lone fault of a reported kind, so one of those comes first
		i := max(0, slices.Index(p.deck, reported[p.rand.IntN(len(reported))]))
		p.deck[0], p.deck[i] = p.deck[i], p.deck[0]
	}

	for i := 0; i < len(p.deck) && len(s.Faults) < want; {
		if p.add(&s, p.deck[i]) {
			p.deck = slices.Delete(p.deck, i, i+1)
		} else {
			i++
		}
	}

	first := s.Faults[0].Kind
	if first.Switches() && !p.Alone && slices.Contains(p.Kinds, CutSites) && p.chance(1, 3) {
		p.add(&s, CutSites) // the deck alone would seldom bring the two together
	}

	s.AtLeader = s.AtLeader || p.Alone || first == PauseCut || first == CrashSwitch
	// A crash point is reached only under load, and a switch is judged by its load.
	s.Asleep = slices.Contains(p.Kinds, Sleep) && first.Family() != "crash" && !first.Switches() && p.chance(1, 8)
	s.SlowSyncs = first == SlowSyncs || !p.Alone && slices.Contains(p.Kinds, SlowSyncs) && p.chance(1, 4)
	s.AwaitReport = !p.Alone && !s.Asleep && len(s.Faults) == 1 && len(s.Faults[0].Ranks) == 1 &&
		slices.Contains(reported, first)
	return s, true
}

// upgrade makes s replace the program of one more node. The run begins with these steps, and adds
// only kills to them: the released versions have bugs that have been fixed since.
func (p *planner) upgrade(s Step) Step {
	p.old--
	s.AtLeader = false // the driver ranks a node of the old version first
	s.Faults = []Fault{{Kind: Upgrade, Ranks: []int{0}}}
	if !p.Alone && slices.Contains(p.Kinds, Kill) && p.chance(1, 2) {
		p.add(&s, Kill)
	}
	return s
}

func (p *planner) shuffle() {
	for _, k := range p.Kinds {
		weight := k.traits().weight
		if p.Alone { // a table of gaps needs as many of one kind as of another
			weight = min(weight, 1)
		}
		p.deck = append(p.deck, slices.Repeat([]Kind{k}, weight)...)
	}
	p.rand.Shuffle(len(p.deck), func(i, j int) { p.deck[i], p.deck[j] = p.deck[j], p.deck[i] })
	// even a short run has one
	if i := slices.Index(p.deck, Switch); i >= 0 && p.turns[Switch] == 0 {
		p.deck[0], p.deck[i] = p.deck[i], p.deck[0]
	}
}

// add adds a fault of kind k to s, if it goes with those that are there. The first always does.
func (p *planner) add(s *Step, k Kind) bool {
	k = p.possible(k)
	if slices.ContainsFunc(s.Faults, func(f Fault) bool { return clash(f.Kind, k) }) {
		return false
	}

	t := k.traits()
	f := Fault{Kind: k}
	if len(t.variants) > 0 {
		f.Variant = t.variants[(int(p.Seed%1000)+p.turns[k])%len(t.variants)]
	}

	var ok bool
	f.Ranks, ok = p.ranks(s, f)
	if !ok {
		return false
	}

	// a switch is over so soon that it would otherwise miss the other faults
	if len(s.Faults) > 0 || k == Switch && !p.Alone {
		f.After = p.between(0, stagger.Seconds())
	}

	f.For, f.Seed = p.between(t.shortest, t.longest), p.rand.Uint64()
	s.Faults = append(s.Faults, f)
	p.turns[k]++
	switch k {
	case Join:
		p.members++
	case Leave:
		p.members--
	}
	p.away = p.away != k.Switches()
	return true
}

// possible replaces a change of members that the size of the cluster does not allow by the one that
// makes way for it.
func (p *planner) possible(k Kind) Kind {
	switch {
	case k == Join && p.members > p.Nodes:
		return Leave
	case k == Leave && p.members == p.Nodes, (k == Drain || k == DeadNode) && p.members <= p.Replication:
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
	case b.Switches(): // it comes first too, because rank 0 is chosen to lead the tenant
		return true
	case a.losesSource() && y == moves:
		// the loss must cover all members, and the link must name them
		return true
	case a == PauseCut, b == PauseCut:
		// it tests something only if the others can replace the leader meanwhile
		return true
	case a.Family() == "placement", b.Family() == "placement":
		// the others must go on serving, which is judged
		return true
	case slices.Contains(runAlone, a), slices.Contains(runAlone, b):
		return true
	case (a == ImportKeyspace || a.Switches()) && y == destroy, b == ImportKeyspace && x == destroy:
		// for a moment, an import or a new standby has one copy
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
func (p *planner) ranks(s *Step, f Fault) ([]int, bool) {
	all := make([]int, s.Members)
	for i := range all {
		all[i] = i
	}
	if len(s.Faults) > 0 && p.chance(1, 2) { // otherwise it hits rank 0 too, if it may
		p.rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	}

	switch class := f.Kind.traits().class; {
	case f.Kind == Join, f.Kind == DamageAll, f.Kind == CatalogDown, f.Kind == CrashLoop,
		f.Kind.Family() == "keyspaces":
		return nil, true
	case f.Kind == Switch, f.Kind == SourceCutOff, f.Kind == SourceKilled && p.away, f.Kind == CrashSwitch && !p.away:
		return nil, true // what they stop, if anything, is at the other site
	case f.Kind == CutSites && f.Variant != SomeNodes:
		return all, true
	case f.Kind == Bridge:
		return all[:1+(s.Members-1)/2], true
	case class == cuts, f.Kind == CutSites:
		return all[:1+p.rand.IntN((s.Members-1)/2)], true
	case class == mild && f.Kind.Family() == "network":
		return all, true
	case class == mild:
		return all[:1], true
	}

	killable := s.Members
	if p.Spare {
		killable--
	}

	free := slices.DeleteFunc(all, func(rank int) bool { return rank >= killable || s.taken(rank) })
	n := 1
	switch f.Kind {
	case KillMajority:
		n = s.Members/2 + 1
	case KillAll, PowerCutAll, SourceKilled, DeadNameServer, ColdLogins:
		n = killable
	case FlipBit, CutFile:
		// Two nodes must be a minority of every group. A keyspace's file is exempt: a node rebuilds
		// it from its own log.
		if (p.Replication >= 5 || f.Variant == KeyspaceFile) && p.chance(1, 2) {
			n = 2
		}
	}
	return free[:min(n, len(free))], n <= len(free)
}

// taken reports whether a fault of s has the node of that rank to itself.
func (s *Step) taken(rank int) bool {
	return slices.ContainsFunc(s.Faults, func(f Fault) bool {
		return f.Kind.traits().class >= stops && slices.Contains(f.Ranks, rank)
	})
}

func (p *planner) chance(n, of int) bool { return p.rand.IntN(of) < n }

// between draws a duration from a range of seconds.
func (p *planner) between(shortest, longest float64) time.Duration {
	lo, hi := int(shortest*100), int(longest*100)
	return time.Duration(lo+p.rand.IntN(hi-lo+1)) * 10 * time.Millisecond
}
