package judge

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"flotilla/internal/testutil/history"
)

func second(s float64) time.Time {
	return time.Unix(1000, 0).Add(time.Duration(s * float64(time.Second)))
}

// failoverStory is the evidence of one failover. In newFailoverStory, node 1 leads a group on nodes
// 1 to 3 and is killed at 10 s. Node 3 leads from 12 s on, and a write at node 2 fails in between.
type failoverStory struct {
	write    Write
	faults   []Fault
	readings []Reading
	voters   []int
	// view may change each view, and returns false if the node does not answer.
	view func(*View) bool
}

func newFailoverStory() *failoverStory {
	s := &failoverStory{
		write:  Write{Group: "g", Node: 2, Begin: second(9.9), End: second(10.1), Err: errors.New("timed out")},
		faults: []Fault{{Name: "kill", Begin: second(10), Healed: second(16), Removes: []int{1}}},
		view:   func(*View) bool { return true },
		voters: []int{1, 2, 3},
	}
	for _, at := range []float64{5, 20} {
		for node := 1; node <= 5; node++ {
			reading := Reading{Node: node, Pid: 7, At: second(at), Snapshots: 4}
			s.readings = append(s.readings, reading)
		}
	}
	return s
}

func (s *failoverStory) addFault(begin, healed float64, removes ...int) {
	s.faults = append(s.faults, Fault{Begin: second(begin), Healed: second(healed), Removes: removes})
}

func (s *failoverStory) impair(begin float64, node int) {
	s.faults = append(s.faults, Fault{Begin: second(begin), Healed: second(16), Impairs: []int{node}})
}

// lastReading returns the node's reading from after the write.
func (s *failoverStory) lastReading(node int) *Reading { return &s.readings[5+node-1] }

// killFollower makes node 3 the one that is killed.
func (s *failoverStory) killFollower() { s.faults[0].Removes = []int{3} }

// skipTerm gives the group five voters, and a term between those of the two leaders.
func (s *failoverStory) skipTerm() {
	s.voters = []int{1, 2, 3, 4, 5}
	s.view = func(v *View) bool {
		v.Term = 2*v.Term - 1
		return true
	}
}

func (s *failoverStory) tell(b *Board) *Failovers {
	f := b.NewFailovers("catalog")
	for at := 5.2; at < 20; at += 0.5 {
		for node := 1; node <= 5; node++ {
			v := View{Group: "g", Node: node, At: second(at), Leader: 1, Term: 1, Voters: s.voters}
			if at > 12 {
				v.Leader, v.Term = 3, 2
			}
			if !s.view(&v) {
				continue
			}
			if slices.Contains(s.voters, node) {
				f.AddView(v)
			}
			f.AddView(View{Group: "catalog", Node: node, At: second(at), Leader: 2, Voters: []int{1, 2, 3, 4, 5}})
		}
	}
	for _, fault := range s.faults {
		f.AddFault(fault)
	}
	for _, r := range s.readings {
		f.AddReading(r)
	}
	f.AddWrite(s.write)
	return f
}

// covered and unrelated are what may become of a write besides an exemption.
const covered, unrelated exemption = "covered", "unrelated"

// verdictOf returns what has become of the only write of f.
func verdictOf(f *Failovers) exemption {
	for _, counts := range []coverage{f.atLeaders, f.atFollowers} {
		if counts.covered > 0 {
			return covered
		}
		for why := range counts.exempt {
			return why
		}
	}
	return unrelated
}

func TestCoverageListsApartWhatIsNotPromised(t *testing.T) {
	var c coverage
	for i, why := range []exemption{"", "", "", starved, ownNode, ownNode, noMajority} {
		c.count(why, i > 0)
	}
	want := "3 of 4 writes were covered, 1 of them without a replica (exempt: 1 beside a starved node), " +
		"and nothing is promised for 2 at a struck node and 1 without a majority"
	if got := c.String(); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestFailovers(t *testing.T) {
	type story = failoverStory
	for name, c := range map[string]struct {
		change func(*story)
		want   exemption // or covered or unrelated
	}{
		"under way at the kill":             {func(*story) {}, covered},
		"begun in the election":             {func(s *story) { s.write.Begin, s.write.End = second(11), second(18) }, covered},
		"a bystander killed too":            {func(s *story) { s.addFault(11, 16, 5) }, covered},
		"an earlier loss of packets":        {func(s *story) { s.addFault(6, 9) }, covered},
		"a later loss of packets":           {func(s *story) { s.addFault(13, 16) }, covered},
		"a bystander's disk":                {func(s *story) { s.impair(9, 5) }, covered},
		"the dead leader's disk":            {func(s *story) { s.impair(11, 1) }, covered},
		"a follower killed":                 {(*story).killFollower, covered},
		"no replica":                        {func(s *story) { s.write.Node = 4 }, covered},
		"no replica, and a follower killed": {func(s *story) { s.write.Node = 4; s.killFollower() }, covered},
		"a snapshot elsewhere":              {func(s *story) { s.lastReading(3).Snapshots++ }, covered},
		"one more of five killed":           {func(s *story) { s.voters = []int{1, 2, 3, 4, 5}; s.addFault(11, 16, 5) }, covered},
		"a skipped term":                    {(*story).skipTerm, covered},

		"ended before the kill":    {func(s *story) { s.write.End = second(9.95) }, unrelated},
		"begun after the election": {func(s *story) { s.write.Begin, s.write.End = second(13), second(14) }, unrelated},
		"only a bystander killed":  {func(s *story) { s.faults[0].Removes = []int{5} }, unrelated},

		"its node paused":         {func(s *story) { s.addFault(8, 16, 2) }, ownNode},
		"its node's disk":         {func(s *story) { s.impair(11, 2) }, ownNode},
		"a loss of packets":       {func(s *story) { s.addFault(11, 16) }, otherFault},
		"the leader's disk first": {func(s *story) { s.impair(9, 1) }, otherFault},
		"the staying leader's disk": {func(s *story) {
			s.voters = []int{1, 2, 3, 4, 5}
			s.killFollower()
			s.impair(10.05, 1)
		}, otherFault},
		"successor killed":        {func(s *story) { s.voters = []int{1, 2, 3, 4, 5}; s.addFault(11, 16, 3) }, otherFault},
		"successor's disk":        {func(s *story) { s.voters = []int{1, 2, 3, 4, 5}; s.impair(9, 3) }, otherFault},
		"unseen successor killed": {func(s *story) { s.skipTerm(); s.addFault(11, 16, 5) }, otherFault},
		"two voters cut off":      {func(s *story) { s.faults[0].Removes = []int{1, 3} }, noMajority},
		"the third voter's disk":  {func(s *story) { s.impair(11, 3) }, noMajority},
		"group 0 lost":            {func(s *story) { s.faults[0].Removes = []int{1, 4, 5} }, noMajority},
		"a snapshot":              {func(s *story) { s.lastReading(2).Snapshots++ }, snapshot},
		"a snapshot at a witness": {func(s *story) { s.write.Node = 4; s.lastReading(3).Snapshots++ }, snapshot},
		"no later reading":        {func(s *story) { s.readings = s.readings[:5] }, snapshot},
		"replicas move": {func(s *story) {
			s.view = func(v *View) bool { v.Moving = v.At.After(second(11)); return true }
		}, moving},
		"a voter starves": {func(s *story) {
			s.view = func(v *View) bool { return v.Node != 3 || v.At.Before(second(10)) || v.At.After(second(11)) }
		}, starved},
		"split votes": {func(s *story) {
			s.view = func(v *View) bool {
				if v.At.After(second(12)) && v.At.Before(second(15)) {
					v.Leader = 0
				}
				return true
			}
		}, longElection},
	} {
		t.Run(name, func(t *testing.T) {
			for _, fails := range []bool{true, false} {
				s, b := newFailoverStory(), NewBoard(t.TempDir())
				c.change(s)
				if !fails {
					s.write.Err = nil
				}
				f := s.tell(b)
				f.Judge(second(19))

				if got := verdictOf(f); got != c.want {
					t.Errorf("got %q, want %q", got, c.want)
				}
				if fails && c.want == covered {
					wantViolation(t, b, SurvivesLeader, fmt.Sprint("a write at node ", s.write.Node))
				} else {
					wantViolation(t, b, "", "")
				}
			}
		})
	}
}

func TestSurvivorsThatWereTestedMustBeJudged(t *testing.T) {
	type story = failoverStory
	electSlowly := func(s *story) {
		s.view = func(v *View) bool {
			if v.At.After(second(12)) && v.At.Before(second(15)) {
				v.Leader = 0
			}
			return true
		}
	}
	for name, c := range map[string]struct {
		change func(*story)
		tests  int
		judge  Name
		text   string
	}{
		"a covered write":        {func(*story) {}, 3, "", ""},
		"no test":                {electSlowly, 0, "", ""},
		"a long election":        {electSlowly, 3, RealLoad, "took a leader away"},
		"one leader missed":      {(*story).killFollower, 1, "", ""},
		"only followers covered": {(*story).killFollower, 3, RealLoad, "took a leader away"},
		"nothing promised":       {func(s *story) { s.readings = nil }, 3, "", ""},
	} {
		t.Run(name, func(t *testing.T) {
			s, b := newFailoverStory(), NewBoard(t.TempDir())
			s.write.Err = nil
			c.change(s)
			f := s.tell(b)
			for range c.tests {
				f.AddTest()
			}
			f.Judge(second(19))
			b.LoadStats(f.Stats())
			wantViolation(t, b, c.judge, c.text)
		})
	}
}

func TestAWriteIsJudgedOnceAndNotBeforeItsEvidence(t *testing.T) {
	b := NewBoard(t.TempDir())
	f := newFailoverStory().tell(b)
	f.Judge(second(10))
	wantViolation(t, b, "", "")
	f.Judge(second(19))
	f.Judge(second(200))
	if results := b.Results(); len(results) != 1 || results[0].Rejected != 1 {
		t.Errorf("got %+v, want one rejection", results)
	}
	if kept := len(f.writes) + len(f.faults) + len(f.views) + len(f.readings); kept > 0 {
		t.Errorf("%d pieces of old evidence are kept", kept)
	}
}

func TestPutCounts(t *testing.T) {
	for last, right := range map[history.Outcome][]int64{
		history.OK:      {2},
		history.Refused: {1},
		history.Unknown: {1, 2},
	} {
		for version := range int64(4) {
			b := NewBoard(t.TempDir())
			puts := b.NewPutCounts("g")
			puts.Put("k", history.OK, 1)
			puts.Put("k", last, 2)
			puts.ReadAll(map[string]int64{"k": version})
			if slices.Contains(right, version) {
				wantViolation(t, b, "", "")
			} else {
				wantViolation(t, b, AppliedOnce, "key k")
			}
		}
	}

	b := NewBoard(t.TempDir())
	b.NewPutCounts("g").Put("k", history.OK, 2)
	wantViolation(t, b, AppliedOnce, "version 2, after 1 acknowledged")
}
