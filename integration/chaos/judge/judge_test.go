package judge

import (
	"fmt"
	"math"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
)

func TestRegister(t *testing.T) {
	good := []Call{
		{},
		{Write: true, Value: "a", Revision: 3},
		{Write: true, Value: "b", Outcome: Unknown},
		{Value: "b", Revision: 5},
		{Write: true, Value: "c", Conditional: true, Expect: 3, Outcome: Refused, Conflict: true, Revision: 5},
		{Write: true, Value: "d", Conditional: true, Expect: 5, Revision: 6},
		{Write: true, Value: "e", Outcome: Refused},
		{Write: true, Value: "f", Outcome: Unknown}, // applied at 7 and never read
		{Write: true, Value: "g", Conditional: true, Expect: 6, Outcome: Refused, Conflict: true, Revision: 7},
		{Write: true, Value: "h", Revision: 8},
	}
	for _, c := range []struct {
		name  string
		judge Name
		last  Call
	}{
		{"good", "", Call{Value: "h", Revision: 8}},
		{"unknown write that lands late", "", Call{Value: "f", Revision: 9}},
		{"stale read", KVLinearizable, Call{Value: "d", Revision: 6}},
		{"lost key", KVLinearizable, Call{}},
		{"applied twice", KVLinearizable, Call{Value: "b", Revision: 9}},
		{"falling revision", KVLinearizable, Call{Write: true, Value: "i", Revision: 8}},
		{"condition ignored", KVLinearizable, Call{Write: true, Value: "i", Conditional: true, Expect: 6, Revision: 9}},
		{"false conflict", KVLinearizable, Call{Write: true, Value: "i", Expect: 8, Outcome: Refused, Conflict: true, Revision: 6}},
		{"refused write", NothingRefused, Call{Value: "e", Revision: 9}},
		{"write in spite of a conflict", NothingRefused, Call{Value: "g", Revision: 9}},
	} {
		t.Run(c.name, func(t *testing.T) {
			calls := append(good[:len(good):len(good)], c.last)
			for i := range calls {
				calls[i].Begin, calls[i].End = time.Duration(2*i), time.Duration(2*i+1)
			}
			b := NewBoard(t.TempDir())
			b.Register("k", calls)
			if wantFault(t, b, c.judge, "key k"); c.judge == KVLinearizable {
				wantFiles(t, b, ".json", ".html")
			}
		})
	}
}

func TestUndecidedRegisterFails(t *testing.T) {
	calls := append(make([]Call, 60), Call{Begin: 2, End: 3, Value: "never written", Revision: 1})
	b := NewBoard(t.TempDir())
	b.register("k", calls, 50*time.Millisecond)
	wantFault(t, b, KVLinearizable, "undecided")
}

func TestLedger(t *testing.T) {
	for _, c := range []struct {
		name  string
		judge Name
		text  string
		found map[string]Item
	}{
		{"good", "", "", map[string]Item{"k": {"new", 3}}},
		{"unknown write", "", "", map[string]Item{"k": {"unknown", 4}}},
		{"write during the read", "", "", map[string]Item{"k": {"during", 5}}},
		{"lost key", NothingLost, "acknowledged at revision 3", nil},
		{"lost write", NothingLost, "acknowledged at revision 3", map[string]Item{"k": {"old", 2}}},
		{"applied twice", NothingLost, "acknowledged at revision 2", map[string]Item{"k": {"old", 4}}},
		{"changed value", NothingLost, "nobody", map[string]Item{"k": {"mew", 3}}},
		{"foreign key", NothingLost, "nobody", map[string]Item{"k": {"new", 3}, "other": {"x", 4}}},
		{"refused write", NothingRefused, "refused", map[string]Item{"k": {"refused", 4}}},
	} {
		t.Run(c.name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				b := NewBoard(t.TempDir())
				l := b.NewLedger("g")
				l.Put("k", "unknown")(Unknown, 0)
				l.Put("k", "old")(OK, 2)
				l.Put("k", "new")(OK, 3)
				l.Put("k", "refused")(Refused, 0)
				time.Sleep(time.Second)
				began := time.Now()
				l.Put("k", "during")(OK, 5)
				l.ReadAll(began, c.found)
				wantFault(t, b, c.judge, c.text)
			})
		})
	}
}

func TestLedgerForgetsOnlyWhatIsReplaced(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		b := NewBoard(t.TempDir())
		l := b.NewLedger("g")
		l.Put("cold", "once")(OK, 1)
		for i := range int64(7200) {
			l.Put("hot", fmt.Sprint(i))(OK, 2+i)
			time.Sleep(time.Second)
		}
		if n := len(l.keys["hot"]); n > int(memory/time.Second)+2 {
			t.Errorf("%d writes of one key are kept", n)
		}
		l.Read(1, time.Now(), "hot", Item{"7199", 7201})
		wantFault(t, b, "", "")
		l.Read(1, time.Now(), "cold", Item{})
		wantFault(t, b, Fresh, "node 1")
	})
}

func TestRules(t *testing.T) {
	lease := func(lived time.Duration, rate float64) func(*Board) {
		return func(b *Board) { b.Lease(Lease{TTL: 4 * time.Second, Gone: time.Time{}.Add(lived), ClockRate: rate}) }
	}
	hold := func(fence int64, claims ...int64) func(*Board) {
		return func(b *Board) { b.Hold(Hold{Token: 5, Fence: fence, Claims: claims}) }
	}
	floor := func(then func(*Floor)) func(*Board) {
		return func(b *Board) {
			f := b.NewFloor(Epoch, "the epoch")
			early := f.Ask(1)
			f.Ask(1)(5, 0)
			early(4, 0) // it overlaps the other
			then(f)
		}
	}
	effort := func(outcomes [3]int, due int, judge Name) func(*Board) {
		return func(b *Board) {
			b.Count(Locks, 1)
			b.Effort(Effort{Outcomes: map[string][3]int{"w": outcomes, "other": {OK: 1}}, Due: map[string]int{"w": due}, Judges: []Name{judge}})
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
		{"number stays", "", "", floor(func(f *Floor) { f.Ask(1)(5, 0) })},
		{"number falls", Epoch, "was 5", floor(func(f *Floor) { f.Ask(1)(4, 0) })},
		{"write repeats a number", Epoch, "write", floor(func(f *Floor) { f.Ask(1)(5, 1) })},
		{"new disk", "", "", floor(func(f *Floor) { late := f.Ask(1); f.Suspend()(); late(6, 0); f.Ask(1)(1, 0) })},
		{"disk in doubt", "", "", floor(func(f *Floor) { f.Suspend(); f.Ask(1)(1, 0) })},
		{"fall after the doubt", Epoch, "was 2", floor(func(f *Floor) { f.Suspend()(); f.Ask(1)(2, 0); f.Ask(1)(1, 0) })},
		{"real load", "", "", effort([3]int{20, 40, 40}, 100, Locks)},
		{"idle workload", RealLoad, "workload w", effort([3]int{}, 0, Locks)},
		{"mostly failures", RealLoad, "11 requests", effort([3]int{10, 40, 40}, 0, Locks)},
		{"too few requests", RealLoad, "1000 that were due", effort([3]int{OK: 100}, 1000, Locks)},
		{"idle judge", RealLoad, "nothing to check", effort([3]int{OK: 100}, 100, Leases)},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := NewBoard(t.TempDir())
			c.run(b)
			wantFault(t, b, c.judge, c.text)
		})
	}
}

func TestBoardKeepsFewFaults(t *testing.T) {
	b := NewBoard(t.TempDir())
	for range 100 {
		b.Reject(Locks, "again")
	}
	if v := b.Verdicts()[0]; v.OK() || v.Rejected != 100 || len(v.Faults) != keptFaults || len(b.Faults()) != keptFaults {
		t.Errorf("got %+v", v)
	}
}
