package judge

import (
	"math"
	"slices"
	"testing"
	"time"

	"flotilla/internal/testutil/history"
)

// The tests of package history have the cases. This one shows that each kind of failure reaches its
// judge, with evidence.
func TestRegister(t *testing.T) {
	check := func(read history.Op, concurrentReads int) *Board {
		read.Kind, read.Key, read.Begin, read.End = history.Get, "k", 2, 3
		b, limit := NewBoard(t.TempDir()), timeout
		if concurrentReads > 0 {
			limit = 50 * time.Millisecond
		}
		b.register(append(slices.Repeat([]history.Op{{Kind: history.Get, Key: "k"}}, concurrentReads), read,
			history.Op{Kind: history.Put, Key: "k", Value: "a", End: 1, Revision: 3},
			history.Op{Kind: history.Put, Key: "k", Value: "b", End: 1, Outcome: history.Refused}), limit)
		return b
	}
	wantViolation(t, check(history.Op{Found: "a", Revision: 3}, 0), "", "")
	wantViolation(t, check(history.Op{Found: "b", Revision: 4}, 0), NothingRefused, "key k")
	wantViolation(t, check(history.Op{}, 60), KVLinearizable, "undecided")
	lost := check(history.Op{}, 0)
	wantViolation(t, lost, KVLinearizable, "key k")
	wantFiles(t, lost, ".json", ".html")
}

func TestWriteLog(t *testing.T) {
	type items = map[string]history.Item
	good, later := history.Item{Value: "new", Revision: 3}, time.Now().Add(time.Hour)
	for _, c := range []struct {
		judge Name
		text  string
		read  func(*WriteLog)
	}{
		{"", "", func(l *WriteLog) {
			l.ReadAll(later, items{"k": good})
			l.Read(1, later, "k", good)
		}},
		{Fresh, "node 1", func(l *WriteLog) { l.Read(1, later, "k", history.Item{}) }},
		{NothingLost, "acknowledged at revision 3", func(l *WriteLog) { l.ReadAll(later, nil) }},
		{NothingLost, "nobody", func(l *WriteLog) { l.ReadAll(later, items{"k": good, "other": good}) }},
		{NothingRefused, "refused", func(l *WriteLog) { l.ReadAll(later, items{"k": {Value: "refused", Revision: 4}}) }},
	} {
		b := NewBoard(t.TempDir())
		l := b.NewWriteLog("g")
		l.Put("k", "new")(history.OK, 3)
		l.Put("k", "refused")(history.Refused, 0)
		c.read(l)
		wantViolation(t, b, c.judge, c.text)
	}
}

func TestRules(t *testing.T) {
	lease := func(lived time.Duration, rate float64) func(*Board) {
		return func(b *Board) { b.Lease(Lease{TTL: 4 * time.Second, Gone: time.Time{}.Add(lived), ClockRate: rate}) }
	}
	hold := func(fence int64, claims ...int64) func(*Board) {
		return func(b *Board) { b.LockedWrite(LockedWrite{Token: 5, Fence: fence, Queue: claims}) }
	}
	floor := func(then func(*Monotonic)) func(*Board) {
		return func(b *Board) {
			f := b.NewMonotonic(Epoch, "the epoch")
			early := f.BeginRequest(1)
			f.BeginRequest(1)(5, 0)
			early(4, 0) // it overlaps the other
			then(f)
		}
	}
	effort := func(outcomes [3]int, due int, judge Name) func(*Board) {
		return func(b *Board) {
			b.Count(Locks, 1)
			b.LoadStats(LoadStats{
				Outcomes: map[string][3]int{"w": outcomes, "other": {history.OK: 1}},
				Due:      map[string]int{"w": due},
				Judges:   []Name{judge},
			})
		}
	}
	for _, c := range []struct {
		name  string
		judge Name
		text  string
		run   func(*Board)
	}{
		{"full lease", "", "", lease(4*time.Second, 1)},
		{"short lease", Leases, "3.9s", lease(3900*time.Millisecond, 1)},
		{"half a lease at double rate", "", "", lease(2*time.Second, 2)},
		{"less than that", Leases, "rate of up to 2", lease(time.Second, 2)},
		{"lease over a jump", "", "", lease(0, math.Inf(1))},
		{"one holder", "", "", hold(5, 7, 5)},
		{"two holders", Locks, "earlier claim 3", hold(3, 5, 3)},
		{"holder after its successor", Locks, "later holder 7", hold(7, 5, 7)},
		{"holder without a claim", Locks, "without", hold(0)},
		{"equal hashes", "", "", func(b *Board) { b.Hashes("k", 9, map[int]Hash{1: {7, 2}, 2: {7, 2}, 3: {7, 2}}) }},
		{"odd hash", Hashes, "keyspace k", func(b *Board) { b.Hashes("k", 9, map[int]Hash{1: {7, 2}, 2: {8, 2}, 3: {7, 2}}) }},
		{"number stays", "", "", floor(func(f *Monotonic) { f.BeginRequest(1)(5, 0) })},
		{"number falls", Epoch, "was 5", floor(func(f *Monotonic) { f.BeginRequest(1)(4, 0) })},
		{"write repeats a number", Epoch, "write", floor(func(f *Monotonic) { f.BeginRequest(1)(5, 1) })},
		{"new disk", "", "", floor(func(f *Monotonic) {
			late := f.BeginRequest(1)
			f.Suspend()()
			late(6, 0)
			f.BeginRequest(1)(1, 0)
		})},
		{"disk may be lost", "", "", floor(func(f *Monotonic) {
			f.Suspend()
			f.BeginRequest(1)(1, 0)
		})},
		{"fall after a suspension", Epoch, "was 2", floor(func(f *Monotonic) {
			f.Suspend()()
			f.BeginRequest(1)(2, 0)
			f.BeginRequest(1)(1, 0)
		})},
		{"real load", "", "", effort([3]int{20, 40, 40}, 100, Locks)},
		{"idle workload", RealLoad, "workload w", effort([3]int{}, 0, Locks)},
		{"mostly failures", RealLoad, "11 requests", effort([3]int{10, 40, 40}, 0, Locks)},
		{"too few requests", RealLoad, "1000 that were due", effort([3]int{history.OK: 100}, 1000, Locks)},
		{"idle judge", RealLoad, "nothing to check", effort([3]int{history.OK: 100}, 100, Leases)},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := NewBoard(t.TempDir())
			c.run(b)
			wantViolation(t, b, c.judge, c.text)
		})
	}
}

func TestBoardKeepsFewViolations(t *testing.T) {
	b := NewBoard(t.TempDir())
	for range 100 {
		b.Reject(Locks, "again")
	}
	v := b.Results()[0]
	if v.OK() || v.Rejected != 100 || len(v.Violations) != keptViolations || len(b.Violations()) != keptViolations {
		t.Errorf("got %+v", v)
	}
}
