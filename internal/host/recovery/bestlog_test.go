package recovery

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft"
	"flotilla/raft/logstore/logstoretest"
	"flotilla/raft/wire"
)

// survivingCore is a real Raft core on a log in memory.
type survivingCore struct {
	*raft.Core
	store *logstoretest.Memory
}

func (s survivingCore) Bounds() (first, last wire.Index)     { return s.store.Bounds(1) }
func (s survivingCore) Term(i wire.Index) (wire.Term, error) { return s.store.Term(1, i) }

func (s survivingCore) Entries(dst []wire.Entry, lo, hi wire.Index, maxBytes int) ([]wire.Entry, error) {
	return s.store.Entries(1, dst, lo, hi, maxBytes)
}

// leftLog is what a survivor has: the terms of its entries, and how many of them it has applied.
type leftLog struct {
	terms   []wire.Term
	applied wire.Index
}

func newSurvivingCore(t *testing.T, self wire.NodeID, left leftLog) survivingCore {
	members := wire.Membership{Voters: ids{1, 2, 3, 4, 5, 6, 7}}
	hard := wire.HardState{Term: 9, Commit: left.applied}
	stored := wire.LogUpdate{Group: 1, SetHardState: true, HardState: hard}
	for i, term := range left.terms {
		stored.Entries = append(stored.Entries, wire.Entry{Index: wire.Index(i + 1), Term: term, Kind: wire.EntryEmpty})
	}

	s := survivingCore{store: logstoretest.NewMemory()}
	testenv.Must(t, s.store.Commit([]wire.LogUpdate{{Group: 1, Create: true, Membership: members}}))
	testenv.Must(t, s.store.Commit([]wire.LogUpdate{stored}))
	var err error
	s.Core, err = raft.New(raft.Config{Group: 1, Self: self, Log: s, HardState: hard, Membership: members})
	testenv.Must(t, err)
	return s
}

// work stores and applies what the core has ready, and returns its messages.
func (s survivingCore) work(t *testing.T) (sent []wire.Message) {
	for s.HasReady() {
		var rd raft.Ready
		s.Ready(&rd)
		sent = append(sent, rd.Messages...)
		if rd.Token != 0 {
			testenv.Must(t, s.store.Commit([]wire.LogUpdate{rd.Update}))
			s.Persisted(rd.Token)
		}
		if n := len(rd.Committed); n > 0 {
			s.Applied(rd.Committed[n-1].Index)
		}
	}
	return sent
}

func (s survivingCore) report(self wire.NodeID) Report {
	status := s.Status()
	return Report{
		Node:     self,
		Leads:    status.Role == raft.Leader,
		LastTerm: status.LastTerm,
		Last:     status.Last,
		Terms:    termRuns(s.store, 1, status.Applied, status.Last),
	}
}

// The candidates that the reports name must end in a leader with the planned log, in whichever
// order the votes arrive.
func TestCampaignsEndWithThePlannedLog(t *testing.T) {
	terms := func(all ...wire.Term) []wire.Term { return all }
	for name, c := range map[string]struct {
		left []leftLog
		want wire.NodeID
	}{
		"the latest term":                    {[]leftLog{{terms(1, 1, 1), 1}, {terms(1, 2), 1}}, 2},
		"a later term that has applied less": {[]leftLog{{terms(1, 1), 2}, {terms(1, 1, 2), 1}}, 2},
		"a deposed leader":                   {[]leftLog{{terms(1, 1), 2}, {terms(1, 2, 2, 4), 1}}, 1},
		"a deposed leader with a short log":  {[]leftLog{{terms(1, 1, 1), 3}, {terms(1, 2), 1}}, 1},
		"a deposed leader, and a longer log than the one that refutes it": {
			[]leftLog{{terms(1, 1), 2}, {terms(1, 2), 1}, {terms(1, 1, 1), 0}}, 3,
		},
	} {
		for seed := range uint64(20) {
			t.Run(fmt.Sprint(name, "/", seed), func(t *testing.T) {
				planned, leader := campaignUntilWon(t, c.left, rand.New(rand.NewPCG(seed, 0)))
				if planned != c.want || leader != c.want {
					t.Errorf("the plan names node %d, and node %d leads; want %d", planned, leader, c.want)
				}
			})
		}
	}
}

// campaignUntilWon takes three rounds of a recovery at most. It returns the source of the first
// plan, and the winner or NoNode.
func campaignUntilWon(t *testing.T, left []leftLog, random *rand.Rand) (planned, leader wire.NodeID) {
	var cores []survivingCore
	var survivors ids
	for i, log := range left {
		survivors = append(survivors, wire.NodeID(i+1))
		cores = append(cores, newSurvivingCore(t, survivors[i], log))
		cores[i].work(t)
	}

	for round := range 3 {
		var reports []Report
		for i, core := range cores {
			reports = append(reports, core.report(survivors[i]))
		}
		if round == 0 {
			planned = mostUpToDate(reports).Node
		}

		id := nextCandidate(reports).Node
		candidate := cores[id-1]
		candidate.Rescue(survivors, []byte("first"))
		for underWay := candidate.work(t); len(underWay) > 0; {
			i := random.IntN(len(underWay))
			m := underWay[i]
			underWay = slices.Delete(underWay, i, i+1)
			if int(m.To) <= len(cores) {
				testenv.Must(t, cores[m.To-1].Step(m))
				underWay = append(underWay, cores[m.To-1].work(t)...)
			}
		}
		if candidate.Status().Role == raft.Leader {
			return planned, id
		}
	}
	return planned, wire.NoNode
}

func TestTermRuns(t *testing.T) {
	s := newSurvivingCore(t, 1, leftLog{terms: []wire.Term{1, 1, 1, 2, 4, 4, 4}})
	want := []TermRun{{1, 2}, {1, 3}, {2, 4}, {4, 7}}
	if got := termRuns(s.store, 1, 2, 7); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if got := termRuns(s.store, 1, 2, 9); got != nil {
		t.Errorf("a log that has become shorter gives %v", got)
	}
}

// A report has no terms if the log has changed meanwhile. Such a log refutes none, and is not
// refuted.
func TestLogWithoutTermsIsJudgedByItsEnd(t *testing.T) {
	reports := []Report{
		{Node: 1, LastTerm: 1, Last: 2, Terms: []TermRun{{1, 2}}},
		{Node: 2, LastTerm: 2, Last: 2},
	}
	if source, candidate := mostUpToDate(reports).Node, nextCandidate(reports).Node; source != 2 || candidate != 2 {
		t.Errorf("the source is %d, and the candidate %d", source, candidate)
	}
}
