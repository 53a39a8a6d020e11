package judge

import (
	"errors"
	"slices"
	"strings"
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
	// view may change each view, and returns false to drop it.
	view func(*View) bool
}

func newFailoverStory() *failoverStory {
	return &failoverStory{
		write:  Write{Group: "g", Node: 2, Begin: second(9.9), End: second(10.1), Err: errors.New("timed out")},
		faults: []Fault{{Name: "kill", Begin: second(10), Healed: second(16), Removes: []int{1}}},
		readings: []Reading{
			{Node: 2, Pid: 7, At: second(5), Promises: true, Snapshots: 4},
			{Node: 2, Pid: 7, At: second(20), Promises: true, Snapshots: 4},
		},
		view: func(*View) bool { return true },
	}
}

func (s *failoverStory) addFault(begin, healed float64, removes ...int) {
	s.faults = append(s.faults, Fault{Begin: second(begin), Healed: second(healed), Removes: removes})
}

func (s *failoverStory) tell(b *Board) *Failovers {
	f := b.NewFailovers("catalog")
	for at := 5.2; at < 20; at += 0.5 {
		for node := 2; node <= 5; node++ {
			v := View{Group: "g", Node: node, At: second(at), Leader: 1, Term: 1, Voters: []int{1, 2, 3}}
			if at > 12 {
				v.Leader, v.Term = 3, 2
			}
			if s.view(&v) {
				f.AddView(v)
			}
			f.AddView(View{Group: "catalog", Node: node, At: second(at), Voters: []int{1, 2, 3, 4, 5}})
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

func TestFailovers(t *testing.T) {
	const covered, unrelated = "1 of 1 ", "0 of 0 "
	type story = failoverStory
	for name, c := range map[string]struct {
		change func(*story)
		want   exemption // or covered or unrelated
	}{
		"under way at the kill":  {func(*story) {}, covered},
		"begun in the election":  {func(s *story) { s.write.Begin, s.write.End = second(11), second(18) }, covered},
		"a bystander killed too": {func(s *story) { s.addFault(11, 16, 5) }, covered},
		"a healed disk":          {func(s *story) { s.addFault(6, 9) }, covered},
		"a later disk":           {func(s *story) { s.addFault(13, 16) }, covered},

		"ended before the kill":    {func(s *story) { s.write.End = second(9.95) }, unrelated},
		"begun after the election": {func(s *story) { s.write.Begin, s.write.End = second(13), second(14) }, unrelated},
		"a follower killed":        {func(s *story) { s.faults[0].Removes = []int{3} }, unrelated},

		"not finalized":      {func(s *story) { s.readings[0].Promises = false }, belowLevel},
		"its node paused":    {func(s *story) { s.addFault(8, 16, 2) }, ownNode},
		"a slow disk":        {func(s *story) { s.addFault(11, 16) }, otherFault},
		"successor killed":   {func(s *story) { s.addFault(11, 16, 3) }, otherFault},
		"two voters cut off": {func(s *story) { s.faults[0].Removes = []int{1, 3} }, noMajority},
		"group 0 lost":       {func(s *story) { s.faults[0].Removes = []int{1, 4, 5} }, noMajority},
		"a snapshot":         {func(s *story) { s.readings[1].Snapshots++ }, snapshot},
		"no later reading":   {func(s *story) { s.readings = s.readings[:1] }, snapshot},
		"no replica": {func(s *story) {
			s.view = func(v *View) bool { v.Voters = []int{1, 3, 4}; return true }
		}, noReplica},
		"replicas move": {func(s *story) {
			s.view = func(v *View) bool { v.Moving = v.At.After(second(11)); return true }
		}, noReplica},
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

				if got := f.Summary(); !strings.Contains(got, string(c.want)) {
					t.Errorf("got %q, want %q in it", got, c.want)
				}
				if fails && c.want == covered {
					wantViolation(t, b, SurvivesLeader, "g lost its leader 1 by kill; a write at node 2")
				} else {
					wantViolation(t, b, "", "")
				}
			}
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
