package logstoretest

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"testing"

	"flotilla/raft/logstore"
	"flotilla/raft/wire"
)

// Store is the interface of the store under test: multiraft.LogStore, plus Groups and Close.
type Store interface {
	Commit(batch []wire.LogUpdate) error
	State(g wire.GroupID) (wire.GroupState, bool)
	Bounds(g wire.GroupID) (first, last wire.Index)
	Term(g wire.GroupID, i wire.Index) (wire.Term, error)
	Entries(g wire.GroupID, dst []wire.Entry, lo, hi wire.Index, maxBytes int) ([]wire.Entry, error)
	Groups() []wire.GroupState
	Close() error
}

// Harness has the functions with which one test opens, crashes and checks its store.
type Harness struct {
	// Open opens the store. The first call returns an empty store. A later call returns it with
	// what a Close or Crash has left on disk.
	Open func(t testing.TB) Store
	// Crash stops the store as a crash would. Open may be called afterwards.
	Crash func(t testing.TB, s Store)
	// Check verifies the store's files after the last Close.
	Check func(t testing.TB)
}

// Run tests an implementation of the log store against the contract of multiraft.LogStore. It calls
// fresh once for each test.
//
// A store holds the Raft logs of many groups, and changes them with batches of wire.LogUpdate. Most
// tests build the log of group 1 with three helpers: create makes the group, entries makes entries,
// and put makes the update that appends them. In entries(1, 2, 10, 10, 10), the first index is 1,
// the term is 2, and three entries of 10 bytes follow.
//
// Many tests check the store in a loop that also crashes or reopens it. They thus check what it has
// in memory first, and then what it recovers from its files.
func Run(t *testing.T, fresh func(t *testing.T) *Harness) {
	run := func(name string, test func(*testing.T, *storeUnderTest)) {
		t.Run(name, func(t *testing.T) {
			h := fresh(t)
			s := &storeUnderTest{Store: h.Open(t), t: t, h: h}
			test(t, s)
			must(t, s.Close())
			h.Check(t)
		})
	}
	run("rules", testRules)
	run("reads", testReads)
	run("supersede", testSupersede)
	run("hard state", testHardState)
	run("membership", testMembership)
	run("compact all", testCompactAll)
	run("reset to a snapshot", testReset)
	run("reset breaks no rule", testResetRules)
	run("drop and create", testDropCreate)
	run("one group twice in a batch", testTwice)
	run("large entries", testLarge)
	run("many groups", testManyGroups)
	run("concurrent readers", testConcurrentReaders)
	run("closed", testClosed)
	for seed := range uint64(6) {
		run(fmt.Sprintf("random/%d", seed), func(t *testing.T, s *storeUnderTest) {
			testRandom(t, s, seed)
		})
	}
}

// storeUnderTest is the store of one test. Its methods crash and reopen replace the embedded Store
// by a newly opened one.
type storeUnderTest struct {
	Store
	t *testing.T
	h *Harness
}

func (s *storeUnderTest) commit(batch ...wire.LogUpdate) {
	s.t.Helper()
	must(s.t, s.Commit(batch))
}

// refuses checks that batch is refused and does not halt the store. A halted store would report
// ErrFenced.
func (s *storeUnderTest) refuses(what string, batch ...wire.LogUpdate) {
	s.t.Helper()
	if err := s.Commit(batch); !errors.As(err, new(*logstore.UpdateError)) || errors.Is(err, wire.ErrFenced) {
		s.t.Errorf("%s: got %v, want an UpdateError", what, err)
	}
}

func (s *storeUnderTest) crash() {
	s.h.Crash(s.t, s.Store)
	s.Store = s.h.Open(s.t)
}

func (s *storeUnderTest) reopen() {
	must(s.t, s.Close())
	s.Store = s.h.Open(s.t)
}

// testRandom commits random batches, and compares the store with a Model, which keeps the expected
// logs in memory. It also does so after restarts and crashes.
func testRandom(t *testing.T, s *storeUnderTest, seed uint64) {
	m := NewModel(seed)
	steps := 400
	if testing.Short() {
		steps = 100
	}

	for step := range steps {
		// Batch makes a legal batch for up to 7 groups, and applies it to the model. compareSome
		// checks one random range of one group, and compare checks everything.
		must(t, s.Commit(m.Batch(7)))
		m.compareSome(t, s)
		// Each of these rare events follows about one step in 60.
		switch m.rng.IntN(60) {
		case 0:
			s.reopen()
			m.compare(t, s)
		case 1:
			s.crash()
			m.compare(t, s)
		case 2:
			m.compare(t, s)
		}
		if t.Failed() {
			t.Fatalf("at step %d", step)
		}
	}
	m.compare(t, s)
	s.reopen()
	m.compare(t, s)
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

var threeVoters = wire.Membership{Voters: []wire.NodeID{1, 2, 3}}

var create = wire.LogUpdate{Group: 1, Create: true, Membership: threeVoters}

// entries returns consecutive entries of one term from index first on, one for each of the data
// sizes. For example, entries(4, 2, 10, 20) is entry 4 with 10 bytes and entry 5 with 20 bytes,
// both of term 2.
func entries(first wire.Index, term wire.Term, sizes ...int) []wire.Entry {
	var es []wire.Entry
	for i, n := range sizes {
		data := bytes.Repeat([]byte{byte(first) + byte(i)}, n)
		es = append(es, wire.Entry{
			Term:  term,
			Index: first + wire.Index(i),
			Kind:  wire.EntryData,
			Data:  data,
		})
	}
	return es
}

// put returns an update that appends es to group g, in the term of the last entry.
func put(g wire.GroupID, es ...wire.Entry) wire.LogUpdate {
	return wire.LogUpdate{
		Group:        g,
		SetHardState: true,
		HardState:    wire.HardState{Term: es[len(es)-1].Term},
		Entries:      es,
	}
}

// testRules checks that a batch which breaks a rule of wire.LogUpdate is refused as a whole,
// changes nothing, and does not halt the store.
func testRules(t *testing.T, s *storeUnderTest) {
	s.commit(
		create,
		put(1, entries(1, 2, 10, 10, 10)...),
		wire.LogUpdate{
			Group:        1,
			CompactTo:    1,
			SetHardState: true,
			HardState:    wire.HardState{Term: 2, Vote: 3, Commit: 2},
		},
	)
	// The log now holds the entries 2 and 3, of term 2. Each update below breaks one rule.
	before := s.Groups()
	hard := wire.HardState{Term: 2, Vote: 3}
	for name, u := range map[string]wire.LogUpdate{
		"create twice":  {Group: 1, Create: true, Membership: threeVoters},
		"unknown group": {Group: 2, CompactTo: 1},
		"drop unknown":  {Group: 2, Drop: true},
		"drop and more": {Group: 1, Drop: true, CompactTo: 2},
		"gap": {
			Group:        1,
			SetHardState: true,
			HardState:    hard,
			Entries:      entries(5, 2, 1),
		},
		"hole inside": {
			Group:        1,
			SetHardState: true,
			HardState:    hard,
			Entries:      append(entries(4, 2, 1), entries(6, 2, 1)...),
		},
		"below first": {
			Group:        1,
			SetHardState: true,
			HardState:    hard,
			Entries:      entries(1, 2, 1),
		},
		"no hard state": {Group: 1, Entries: entries(4, 2, 1)},
		"entry above term": {
			Group:        1,
			SetHardState: true,
			HardState:    hard,
			Entries:      entries(4, 3, 1),
		},
		"entry without kind": {
			Group:        1,
			SetHardState: true,
			HardState:    hard,
			Entries:      []wire.Entry{{Term: 2, Index: 4}},
		},
		"too large": {
			Group:        1,
			SetHardState: true,
			HardState:    hard,
			Entries:      entries(4, 2, wire.MaxEntryData+1),
		},
		"term back": {Group: 1, SetHardState: true, HardState: wire.HardState{Term: 1}},
		"vote changed": {
			Group:        1,
			SetHardState: true,
			HardState:    wire.HardState{Term: 2, Vote: 1},
		},
		"commit beyond last": {
			Group:        1,
			SetHardState: true,
			HardState:    wire.HardState{Term: 2, Vote: 3, Commit: 4},
		},
		"compact beyond last": {Group: 1, CompactTo: 4},
		"unsorted voters": {
			Group:         1,
			SetMembership: true,
			Membership:    wire.Membership{Voters: []wire.NodeID{2, 1}},
		},
		"outgoing learner": {
			Group:         1,
			SetMembership: true,
			Membership: wire.Membership{
				Voters:   []wire.NodeID{1},
				Learners: []wire.NodeID{2},
				Outgoing: []wire.NodeID{2},
			},
		},
		"voter and learner": {
			Group:         1,
			SetMembership: true,
			Membership:    wire.Membership{Voters: []wire.NodeID{1}, Learners: []wire.NodeID{1}},
		},
	} {
		// A legal update goes first in the batch, and must not take effect either.
		good := wire.LogUpdate{Group: 9, Create: true, Membership: threeVoters}
		s.refuses(name, good, u)
	}

	after := s.Groups()
	sameState := func(a, b wire.GroupState) bool {
		return a.Group == b.Group && a.HardState == b.HardState && a.First == b.First && a.Last == b.Last
	}
	if !slices.EqualFunc(before, after, sameState) {
		t.Errorf("refused batches changed %+v to %+v", before, after)
	}

	s.commit(wire.LogUpdate{
		Group:        1,
		SetHardState: true,
		HardState:    hard,
		Entries:      entries(4, 2, 1),
	})
	must(t, s.Commit(nil))
}

// testReads checks the bounds of reads, and how much they return.
func testReads(t *testing.T, s *storeUnderTest) {
	if first, last := s.Bounds(1); first != 0 || last != 0 {
		t.Errorf("bounds of nothing: %d, %d", first, last)
	}
	if _, err := s.Term(1, 1); !errors.Is(err, wire.ErrUnavailable) {
		t.Errorf("term of nothing: %v", err)
	}

	s.commit(create)
	if first, last := s.Bounds(1); first != 1 || last != 0 {
		t.Errorf("bounds of an empty log: %d, %d", first, last)
	}
	if term, err := s.Term(1, 0); term != 0 || err != nil {
		t.Errorf("term before the log: %d, %v", term, err)
	}

	es := entries(1, 3, 100, 200, 300, 400, 500)
	s.commit(put(1, es[:2]...))
	s.commit(put(1, es[2:]...), wire.LogUpdate{Group: 1, CompactTo: 1})
	for range 2 {
		readTable(t, s, es)
		s.reopen()
	}
	readTable(t, s, es)
}

// readTable checks reads of a log that holds the entries 2 to 5 of es, with entry 1 compacted. In
// each row, bytes is the limit of the read, and want the number of entries that it returns.
func readTable(t *testing.T, s Store, es []wire.Entry) {
	t.Helper()
	for _, c := range []struct {
		lo, hi wire.Index
		bytes  int
		want   int
		err    error
	}{
		{1, 3, 1 << 20, 0, wire.ErrCompacted},
		{2, 7, 1 << 20, 0, wire.ErrUnavailable},
		{2, 6, 1 << 20, 4, nil},
		{2, 6, 0, 1, nil},
		{2, 6, es[1].Size() + es[2].Size() - 1, 1, nil},
		{2, 6, es[1].Size() + es[2].Size(), 2, nil},
		{2, 6, es[1].Size() + es[2].Size() + es[3].Size(), 3, nil},
		{3, 3, 1 << 20, 0, nil},
		{6, 6, 1 << 20, 0, nil},
	} {
		// dst has one element already, to check that Entries appends.
		dst := make([]wire.Entry, 1, 10)
		got, err := s.Entries(1, dst, c.lo, c.hi, c.bytes)
		if !errors.Is(err, c.err) || len(got) != c.want+1 {
			t.Errorf("[%d,%d) within %d: %d entries, %v; want %d, %v",
				c.lo, c.hi, c.bytes, len(got)-1, err, c.want, c.err)
			continue
		}
		if err := sameEntries(es[c.lo-1:][:c.want], got[1:]); err != nil {
			t.Errorf("[%d,%d): %v", c.lo, c.hi, err)
		}
	}

	for i, want := range map[wire.Index]error{0: wire.ErrCompacted, 1: nil, 2: nil, 5: nil, 6: wire.ErrUnavailable} {
		if term, err := s.Term(1, i); !errors.Is(err, want) || (err == nil && term != 3) {
			t.Errorf("term of %d: %d, %v; want %v", i, term, err, want)
		}
	}
}

// testSupersede checks that appended entries replace all entries from their first index on, also
// after a crash.
func testSupersede(t *testing.T, s *storeUnderTest) {
	s.commit(create, put(1, entries(1, 1, 1, 2, 3, 4, 5)...))
	s.commit(put(1, entries(3, 2, 30)...))
	s.commit(put(1, entries(1, 3, 10)...))
	s.commit(put(1, entries(2, 4, 20, 21)...))
	for range 2 {
		got, err := s.Entries(1, nil, 1, 4, 1<<20)
		must(t, err)
		if len(got) != 3 || got[0].Term != 3 || got[1].Term != 4 || len(got[1].Data) != 20 || len(got[2].Data) != 21 {
			t.Errorf("got %+v", got)
		}
		s.crash()
	}
}

// testHardState checks that term and vote survive a crash, and that the commit index never falls.
func testHardState(t *testing.T, s *storeUnderTest) {
	s.commit(create)
	s.commit(wire.LogUpdate{Group: 1, SetHardState: true, HardState: wire.HardState{Term: 5}})
	s.commit(wire.LogUpdate{
		Group:        1,
		SetHardState: true,
		HardState:    wire.HardState{Term: 5, Vote: 2},
	})
	u := put(1, entries(1, 5, 1, 2, 3)...)
	u.HardState = wire.HardState{Term: 6, Commit: 3}
	s.commit(u)
	s.commit(wire.LogUpdate{
		Group:        1,
		SetHardState: true,
		HardState:    wire.HardState{Term: 7, Vote: 1, Commit: 2},
	})
	s.crash()
	st, ok := s.State(1)
	if want := (wire.HardState{Term: 7, Vote: 1, Commit: 3}); !ok || st.HardState != want {
		t.Errorf("got %+v, want %+v", st.HardState, want)
	}
}

func testMembership(t *testing.T, s *storeUnderTest) {
	want := wire.Membership{
		Index:    4,
		Voters:   []wire.NodeID{1, 9},
		Learners: []wire.NodeID{4},
		Outgoing: []wire.NodeID{1, 2, 3},
		Demoted:  []wire.NodeID{3},
	}
	s.commit(create)
	s.commit(wire.LogUpdate{Group: 1, SetMembership: true, Membership: want})
	s.crash()
	st, _ := s.State(1)
	if got := st.Membership; !got.Equal(&want) {
		t.Errorf("got %+v", got)
	}
}

// testCompactAll checks that a log which is compacted up to its last entry remembers that entry's
// index and term, and accepts the next entry.
func testCompactAll(t *testing.T, s *storeUnderTest) {
	s.commit(create, put(1, entries(1, 1, 1, 2, 3)...))
	s.commit(wire.LogUpdate{Group: 1, CompactTo: 3})
	s.commit(wire.LogUpdate{Group: 1, CompactTo: 2}) // a lower index has no effect
	for range 2 {
		s.crash()
		st, _ := s.State(1)
		if st.First != 4 || st.Last != 3 || st.PrevTerm != 1 {
			t.Errorf("got %+v", st)
		}
		if term, err := s.Term(1, 3); term != 1 || err != nil {
			t.Errorf("term of the compacted end: %d, %v", term, err)
		}
	}

	s.refuses("gap after compaction", put(1, entries(5, 2, 1)...))
	s.commit(put(1, entries(4, 2, 1)...))
	got, err := s.Entries(1, nil, 4, 5, 1)
	if err != nil || len(got) != 1 {
		t.Errorf("got %v, %v", got, err)
	}
}

// resetUpdate returns an update that resets group 1 to a snapshot at the index to, whose entry has
// term, and then appends es. The hard state has term 5, or the snapshot's term if that is higher.
func resetUpdate(to wire.Index, term wire.Term, es ...wire.Entry) wire.LogUpdate {
	return wire.LogUpdate{
		Group:         1,
		SetHardState:  true,
		HardState:     wire.HardState{Term: max(term, 5), Commit: to},
		ResetTo:       to,
		ResetTerm:     term,
		Entries:       es,
		SetMembership: true,
		Membership:    wire.Membership{Index: to - 1, Voters: []wire.NodeID{1, 7}},
	}
}

// testReset checks that log, commit index and membership move to a snapshot together. The snapshot
// may lie beyond the log, or in the middle of a log that another leader wrote. Both entries and
// later snapshots can follow it.
func testReset(t *testing.T, s *storeUnderTest) {
	s.commit(create, put(1, entries(1, 1, 1, 2, 3, 4)...))
	for _, u := range []wire.LogUpdate{
		resetUpdate(3, 2),
		resetUpdate(10, 3),
		resetUpdate(20, 4, entries(21, 4, 7, 8)...),
		resetUpdate(21, 5),
	} {
		s.commit(u)
		for range 2 {
			checkReset(t, s, &u)
			s.crash()
		}
	}
	s.refuses("gap behind a snapshot", put(1, entries(23, 6, 1)...))
	s.commit(put(1, entries(22, 6, 1)...))
}

func checkReset(t *testing.T, s Store, u *wire.LogUpdate) {
	t.Helper()
	st, _ := s.State(1)
	last := u.ResetTo + wire.Index(len(u.Entries))
	logOK := st.First == u.ResetTo+1 && st.Last == last && st.PrevTerm == u.ResetTerm
	membersOK := st.Membership.Index == u.Membership.Index && slices.Equal(st.Membership.Voters, u.Membership.Voters)
	if !logOK || !membersOK || st.HardState != u.HardState {
		t.Errorf("after a reset to %d: %+v", u.ResetTo, st)
	}
	if term, err := s.Term(1, u.ResetTo); term != u.ResetTerm || err != nil {
		t.Errorf("term at %d: %d, %v", u.ResetTo, term, err)
	}

	if _, err := s.Term(1, u.ResetTo-1); !errors.Is(err, wire.ErrCompacted) {
		t.Errorf("term before %d: %v", u.ResetTo, err)
	}
	if got, err := s.Entries(1, nil, u.ResetTo+1, last+1, 1<<20); err != nil || len(got) != len(u.Entries) {
		t.Errorf("entries after %d: %d, %v", u.ResetTo, len(got), err)
	}
	if _, err := s.Entries(1, nil, u.ResetTo, last+1, 1<<20); !errors.Is(err, wire.ErrCompacted) {
		t.Errorf("entry at %d: %v", u.ResetTo, err)
	}
}

// testResetRules checks that a reset is refused and changes nothing if it is incomplete, goes
// backwards, or contradicts the rest of its update.
func testResetRules(t *testing.T, s *storeUnderTest) {
	known := put(1, entries(1, 1, 1, 2, 3, 4)...)
	known.HardState.Commit = 2
	s.commit(create, known)
	// The log has the entries 1 to 4, of which 2 are committed. resetUpdate(9, 3) would be legal,
	// and each case below breaks one rule.
	noMembership := resetUpdate(9, 3)
	noHardState := resetUpdate(9, 3)
	noMembership.SetMembership = false
	noHardState.SetHardState = false
	behind, future := resetUpdate(9, 3), resetUpdate(9, 3)
	behind.HardState.Commit, future.Membership.Index = 8, 10
	for name, u := range map[string]wire.LogUpdate{
		"without membership":    noMembership,
		"without hard state":    noHardState,
		"below commit":          resetUpdate(2, 1),
		"commit below":          behind,
		"membership above":      future,
		"no term":               resetUpdate(9, 0),
		"term above":            resetUpdate(9, 6),
		"gap after":             resetUpdate(9, 3, entries(11, 3, 1)...),
		"entry where it begins": resetUpdate(9, 3, entries(9, 3, 1)...),
		"together with a drop":  {Group: 1, Drop: true, ResetTo: 9},
		"of a group not held": {
			Group:         4,
			SetHardState:  true,
			ResetTo:       9,
			ResetTerm:     1,
			SetMembership: true,
			Membership:    threeVoters,
		},
		"beyond what is counted": resetUpdate(wire.MaxNumber, 3),
	} {
		// resetUpdate raises the hard state's term to that of the snapshot. Undo that for the case
		// "term above".
		if u.ResetTerm == 6 {
			u.HardState.Term = 5
		}
		s.refuses(name, u)
	}

	st, _ := s.State(1)
	if st.First != 1 || st.Last != 4 || st.HardState.Commit != 2 || len(st.Membership.Voters) != 3 {
		t.Errorf("refused resets changed the group to %+v", st)
	}

	s.commit(wire.LogUpdate{Group: 1, CompactTo: 4})
	s.refuses("reset to what is compacted", resetUpdate(4, 1))
	s.commit(wire.LogUpdate{ // a replica that is made from a snapshot
		Group:        2,
		Create:       true,
		Membership:   threeVoters,
		SetHardState: true,
		HardState:    wire.HardState{Term: 7, Commit: 30},
		ResetTo:      30,
		ResetTerm:    6,
	})
	if st, _ := s.State(2); st.First != 31 || st.Last != 30 || st.PrevTerm != 6 {
		t.Errorf("made from a snapshot: %+v", st)
	}
}

// testDropCreate checks that a dropped group stays gone after a crash, and that a group which is
// dropped and created in one batch keeps nothing of its old log.
func testDropCreate(t *testing.T, s *storeUnderTest) {
	s.commit(create, put(1, entries(1, 1, 1, 2, 3)...))
	s.commit(wire.LogUpdate{Group: 1, Drop: true})
	if _, ok := s.State(1); ok {
		t.Error("dropped group is held")
	}
	s.crash()
	if _, ok := s.State(1); ok {
		t.Error("dropped group is back")
	}
	s.commit(create)
	s.commit(wire.LogUpdate{Group: 1, Drop: true}, create, put(1, entries(1, 7, 9)...))
	s.crash()
	if st, _ := s.State(1); st.Last != 1 || st.HardState.Term != 7 {
		t.Errorf("got %+v", st)
	}
}

// testTwice checks that several updates of one group in one batch take effect in order.
func testTwice(t *testing.T, s *storeUnderTest) {
	s.commit(
		create,
		put(1, entries(1, 1, 1, 2, 3)...),
		put(1, entries(2, 2, 20)...),
		wire.LogUpdate{Group: 1, CompactTo: 1},
		put(1, entries(3, 2, 30)...),
	)
	for range 2 {
		got, err := s.Entries(1, nil, 2, 4, 1<<20)
		must(t, err)
		if len(got) != 2 || len(got[0].Data) != 20 || len(got[1].Data) != 30 {
			t.Errorf("got %+v", got)
		}
		s.crash()
	}
}

// testLarge checks that entries of the largest allowed size survive a crash.
func testLarge(t *testing.T, s *storeUnderTest) {
	s.commit(create)
	for i := range 3 {
		s.commit(put(1, entries(wire.Index(i+1), 1, wire.MaxEntryData)...))
	}
	s.crash()
	got, err := s.Entries(1, nil, 1, 4, 1<<30)
	must(t, err)
	for i, e := range got {
		if !bytes.Equal(e.Data, bytes.Repeat([]byte{byte(i + 1)}, wire.MaxEntryData)) {
			t.Errorf("entry %d differs", e.Index)
		}
	}
}

func testManyGroups(t *testing.T, s *storeUnderTest) {
	const n = 2000
	var batch []wire.LogUpdate
	for g := range wire.GroupID(n) {
		batch = append(batch, wire.LogUpdate{Group: g, Create: true, Membership: threeVoters})
	}

	must(t, s.Commit(batch))
	for turn := range wire.Index(5) {
		batch = batch[:0]
		for g := range wire.GroupID(n) {
			batch = append(batch, put(g, entries(turn+1, 1, int(g)%50)...))
		}
		must(t, s.Commit(batch))
	}

	s.crash()
	for g := range wire.GroupID(n) {
		got, err := s.Entries(g, nil, 1, 6, 1<<20)
		if err != nil || len(got) != 5 || len(got[4].Data) != int(g)%50 {
			t.Fatalf("group %d: %d entries, %v", g, len(got), err)
		}
	}
}

// testConcurrentReaders reads the log from two goroutines while a writer appends, replaces and
// compacts entries. Each entry's data names its index and term, so a reader notices if it gets the
// data of another entry. Data races are left to the race detector.
func testConcurrentReaders(t *testing.T, s *storeUnderTest) {
	s.commit(create)
	done := make(chan struct{})
	var wg sync.WaitGroup
	for r := range 2 {
		wg.Go(func() { readUntil(t, s, rand.New(rand.NewPCG(uint64(r), 2)), done) })
	}

	term, last := wire.Term(1), wire.Index(0)
	rng := rand.New(rand.NewPCG(5, 5))
	for range 300 {
		from := last + 1
		// Now and then, replace the last three entries in a new term.
		if first, _ := s.Bounds(1); last > first+5 && rng.IntN(5) == 0 {
			from, term = last-2, term+1
		}

		var es []wire.Entry
		for i := range wire.Index(1 + rng.IntN(5)) {
			data := fmt.Appendf(nil, "%d/%d%s", from+i, term, bytes.Repeat([]byte{' '}, rng.IntN(3000)))
			es = append(es, wire.Entry{
				Term:  term,
				Index: from + i,
				Kind:  wire.EntryData,
				Data:  data,
			})
		}

		last = from + wire.Index(len(es)) - 1
		u := put(1, es...)
		if rng.IntN(10) == 0 && last > 20 {
			u.CompactTo = last - 15
		}
		s.commit(u)
	}
	close(done)
	wg.Wait()
}

// readUntil reads random ranges of group 1's log, and checks each entry's data, until done
// is closed.
func readUntil(t *testing.T, s Store, rng *rand.Rand, done <-chan struct{}) {
	var dst []wire.Entry
	for {
		select {
		case <-done:
			return
		default:
		}

		first, last := s.Bounds(1)
		if last < first {
			runtime.Gosched()
			continue
		}

		lo := first + wire.Index(rng.IntN(int(last-first)+1))
		es, err := s.Entries(1, dst[:0], lo, last+1, rng.IntN(20_000))
		if errors.Is(err, wire.ErrCompacted) || errors.Is(err, wire.ErrUnavailable) {
			continue // the log was compacted or shortened since Bounds
		}
		if err != nil {
			t.Errorf("read [%d,%d]: %v", lo, last, err)
			return
		}

		for i, e := range es {
			if e.Index != lo+wire.Index(i) || !bytes.HasPrefix(e.Data, fmt.Appendf(nil, "%d/%d", e.Index, e.Term)) {
				t.Errorf("entry %d of term %d at place %d holds %.20q", e.Index, e.Term, lo+wire.Index(i), e.Data)
				return
			}
		}
		dst = es
		runtime.Gosched() // yield to the writer: with two processors, readers would starve it
	}
}

func testClosed(t *testing.T, s *storeUnderTest) {
	s.commit(create, put(1, entries(1, 1, 1)...))
	must(t, s.Close())
	must(t, s.Close())
	if err := s.Commit([]wire.LogUpdate{{Group: 1, CompactTo: 1}}); !errors.Is(err, logstore.ErrClosed) {
		t.Errorf("commit after close: %v", err)
	}
	if _, err := s.Entries(1, nil, 1, 2, 1); !errors.Is(err, logstore.ErrClosed) {
		t.Errorf("read after close: %v", err)
	}
}
