package watch

import (
	"fmt"
	"runtime"
	"slices"
	"testing"
)

var key = []byte("k")

func put(revision int64, size int) Batch {
	return Batch{
		From:    revision,
		Through: revision,
		Events:  []Event{{Key: key, Revision: revision, KV: make([]byte, size), Prev: key}},
	}
}

func expect(t *testing.T, s *Stream, want ...string) {
	t.Helper()
	var got []string
	for _, r := range s.Take() {
		text := fmt.Appendf(nil, "%d@%d", r.ID, r.Revision)
		switch {
		case r.Created && r.Canceled:
			text = fmt.Append(text, " ", r.Reason)
		case r.Created:
			text = fmt.Append(text, " created")
		case r.Canceled:
			text = fmt.Append(text, " canceled ", r.Compacted)
		}
		for e := range r.Events() {
			text = fmt.Appendf(text, " %d(%s)", e.Revision, e.Prev)
		}
		got = append(got, string(text))
	}
	if !slices.Equal(got, want) {
		t.Fatalf("got %q, want %q", got, want)
	}
}

func TestNegativeStart(t *testing.T) {
	s := NewHub(5).Open(1<<20, func() {})
	s.Create(Request{Start: -1}, Position{Compacted: -1})
	s.Create(Request{Start: -2}, Position{Compacted: -1})
	s.Create(Request{Start: -1}, Position{Compacted: 3})
	expect(t, s, "0@5 created", "1@5 created", "1@0 canceled -1", "2@5 created", "2@0 canceled 3")
	if _, behind := s.Behind(); behind || s.hub.Watches() != 1 {
		t.Errorf("%d watches, behind: %t; want one that is live", s.hub.Watches(), behind)
	}
}

func TestOnlyAWatchThatCouldNotResumeIsToldOfProgress(t *testing.T) {
	h := NewHub(5)
	s := h.Open(1<<20, func() {})
	s.Create(Request{Key: key}, Position{})
	s.Create(Request{Key: []byte("quiet")}, Position{})
	s.Create(Request{Key: []byte("future"), Start: 99}, Position{})
	h.Publish(put(6, 1))
	h.Publish(put(7, 1))
	s.Take()

	s.RuleOutRepeats(put(5, 1))
	s.PrepareResumption(Position{Revision: 7, Compacted: 5})
	expect(t, s)
	s.PrepareResumption(Position{Revision: 7, Compacted: 7})
	expect(t, s, "1@7")
}

func TestAWatchThatWouldRepeatAnEarlierEventIsToldOfProgress(t *testing.T) {
	h := NewHub(4)
	s := h.Open(1<<20, func() {})
	now := Position{Revision: 5}
	for _, r := range []Request{
		{Key: key},
		{Key: []byte("a"), End: []byte{0}},
		{Key: []byte("a"), End: key},
		{Key: key, NoPut: true},
		{Key: key, Start: 6},
	} {
		s.Create(r, now)
	}
	s.Take()
	if got := s.PossibleRepeats(); !slices.Equal(got, []int64{5}) {
		t.Errorf("the revisions %v might be repeated, want 5", got)
	}

	s.RuleOutRepeats(Batch{From: 5, Through: 4}) // The replica lacks the revision.
	s.RuleOutRepeats(put(5, 1))
	if s.PrepareResumption(now) {
		t.Error("the stream is ready before the hub has the revision")
	}
	expect(t, s)
	h.Publish(put(5, 1))
	for range 2 {
		if !s.PrepareResumption(now) {
			t.Error("the stream is not ready")
		}
	}
	expect(t, s, "0@5", "1@5")
}

func TestIDsAndRefusals(t *testing.T) {
	s := NewHub(5).Open(1<<20, func() {})
	for _, r := range []Request{{ID: 1}, {}, {}, {ID: 2}, {Key: key, End: key}, {Start: 2}} {
		s.Create(r, Position{Compacted: 3})
	}

	expect(
		t,
		s,
		"1@5 created",
		"0@5 created",
		"2@5 created",
		"-1@5 "+reasonDuplicate,
		"-1@5 "+reasonEmpty,
		"3@5 created",
		"3@0 canceled 3",
	)
	for _, id := range []int64{0, 0, 9, 3} {
		s.Cancel(id, Position{})
	}

	s.Create(Request{Key: make([]byte, 4096)}, Position{})
	expect(t, s, "0@5 canceled 0", "3@5 canceled 0", "4@5 created")
	if s.Weight() != 7 || s.hub.Watches() != 3 {
		t.Errorf("%d watches weigh %d", s.hub.Watches(), s.Weight())
	}
}

func TestCompactionKeepsALiveWatch(t *testing.T) {
	s := NewHub(1).Open(1<<20, func() {})
	s.Create(Request{Key: key, PrevKV: true}, Position{})
	b := put(2, 1)
	b.Compacted = 3
	s.hub.Publish(b)
	expect(t, s, "0@1 created", "0@2 2(k)")
}

// A node without a replica may have read the batch just before the compaction.
func TestWatchAtTheCompactRevisionGetsNoPrevFromAnOlderBatch(t *testing.T) {
	s := NewHub(2).Open(1<<20, func() {})
	s.Create(Request{Key: key, Start: 2, PrevKV: true}, Position{Revision: 2, Compacted: 2})
	s.CatchUp(put(2, 1))
	expect(t, s, "0@2 created", "0@2 2()")
}

func TestProgressWaitsAtALaggingNode(t *testing.T) {
	s := NewHub(1).Open(1<<20, func() {})
	s.RequestProgress(Position{})
	s.Create(Request{Key: key, ProgressNotify: true}, Position{})
	s.RequestProgress(Position{Revision: 2})
	expect(t, s, "0@1 created")
	s.hub.Publish(put(2, 1))
	s.Tick()
	expect(t, s, "0@2 2()", "-1@2")
	s.Create(Request{Key: key, Start: 3, ProgressNotify: true}, Position{})
	s.RequestProgress(Position{})
	s.Tick()
	expect(t, s, "1@2 created", "0@2")
}

func TestSlowStreamIsBounded(t *testing.T) {
	s := NewHub(1).Open(1<<20, func() {})
	s.Create(Request{Key: key}, Position{})
	for revision := range int64(20) {
		s.hub.Publish(put(2+revision, 400<<10))
	}
	expect(t, s, "0@1 created", "0@2 2()", "0@3 3()", "0@4 4()")
	s.CatchUp(put(5, 1))
	s.CatchUp(Batch{From: 6, Compacted: 7})
	expect(t, s, "0@5 5()", "0@0 canceled 7")
}

var discard = Encoder{
	AppendHeader: func(b []byte, _ int64) []byte { return b },
	Send:         func([][]byte) error { return nil },
}

func TestWatchesOfOneKeyShareAllocations(t *testing.T) {
	s := NewHub(1).Open(1<<20, func() {})
	for range 1000 {
		s.Create(Request{Key: key}, Position{})
	}
	s.Take()
	n := testing.AllocsPerRun(10, func() {
		s.hub.Publish(put(s.hub.Revision()+1, 300))
		_ = discard.Encode(s.Take())
	})
	if n > 50 {
		t.Errorf("an event for 1,000 watches takes %v allocations", n)
	}
}

func BenchmarkOneEventAmongWatches(b *testing.B) {
	for _, watches := range []int{10, 1000, 100000} {
		b.Run(fmt.Sprint(watches), func(b *testing.B) {
			s := NewHub(1).Open(1<<20, func() {})
			for i := range watches {
				s.Create(Request{Key: fmt.Appendf(nil, "%d/", i), End: fmt.Appendf(nil, "%d0", i)}, Position{})
			}
			s.Take()
			events := []Event{{Key: []byte("5/x"), KV: make([]byte, 256)}}
			for b.Loop() {
				next := s.hub.Revision() + 1
				events[0].Revision = next
				s.hub.Publish(Batch{From: next, Through: next, Events: events})
				_ = discard.Encode(s.Take())
			}
		})
	}
}

func TestCompactionKeepsAWatchThatABurstPutBehind(t *testing.T) {
	s := NewHub(1).Open(1<<10, func() {})
	s.Create(Request{Key: key, PrevKV: true}, Position{})
	s.hub.Publish(put(2, 2<<10))
	s.hub.Publish(put(3, 1))
	expect(t, s, "0@1 created", "0@2 2(k)")
	b := put(3, 1)
	b.Compacted = 4
	s.CatchUp(b)
	expect(t, s, "0@3 3(k)")
}

func TestSieveLeavesOtherWatchesLive(t *testing.T) {
	s := NewHub(1).Open(1<<20, func() {})
	for _, r := range []Request{{Key: key}, {Key: []byte("other")}, {Key: key, NoPut: true}} {
		s.Create(r, Position{})
	}
	x := s.hub.Sieve()
	x.Add(put(2, 1).Events)
	s.Create(Request{Key: []byte("late")}, Position{})
	x.Finish()
	got := s.PlanLeap().Ranges
	want := []Range{{"k", "k\x00", 2}, {"late", "late\x00", 2}}
	if !slices.Equal(got, want) || s.hub.Revision() != 2 {
		t.Errorf("at revision %d these are behind: %v, want %v", s.hub.Revision(), got, want)
	}
}

func TestLeapsAreBoundedAndLeaveOutWatchesThatWalk(t *testing.T) {
	s := NewHub(5).Open(1<<20, func() {})
	s.Create(Request{Key: make([]byte, maxLeapKeyBytes), Start: 1}, Position{})
	for range MaxLeapRanges + 1 {
		s.Create(Request{Key: key, Start: 2}, Position{})
	}
	first := s.PlanLeap()
	s.Walk(first)
	second := s.PlanLeap()
	s.Leap(second, Batch{From: 2, Through: 5})
	if first.From != 2 || len(first.Ranges) != MaxLeapRanges || len(second.Ranges) != 1 ||
		s.PlanLeap() != nil || len(s.hub.live.all()) != 1 {
		t.Errorf("leaps of %d and %d ranges have made %d watches live",
			len(first.Ranges), len(second.Ranges), len(s.hub.live.all()))
	}
}

func TestQueueStopsGrowingWithoutMemory(t *testing.T) {
	woken, reserved, capacity := 0, 0, 30<<10
	s := NewHub(1).Open(1<<20, func() { woken++ })
	s.Meter(func(bytes int, exist bool) bool {
		if !exist && reserved+bytes > capacity {
			return false
		}
		reserved += bytes
		return true
	})
	s.Create(Request{Key: key}, Position{})
	s.hub.Publish(put(2, 20<<10))
	if reserved < 20<<10 {
		t.Errorf("%d bytes were paid for a revision of 20 KiB in the queue", reserved)
	}

	s.hub.Publish(put(3, 20<<10))
	expect(t, s, "0@1 created", "0@2 2()")
	if from, _ := s.Behind(); from != 3 || reserved > 21<<10 {
		t.Errorf("the watch needs revision %d, and %d bytes were paid", from, reserved)
	}

	s.CatchUp(put(3, 20<<10))
	if reserved < 40<<10 {
		t.Errorf("%d bytes were paid after a catch-up", reserved)
	}

	expect(t, s, "0@3 3()")
	woken = 0
	s.hub.Publish(put(4, 20<<10))
	if from, _ := s.Behind(); from != 4 || woken == 0 {
		t.Errorf("with an empty queue and no memory, the watch needs revision %d and was woken %d times", from, woken)
	}
}

func TestMemoryCoversWhatWatchesTake(t *testing.T) {
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	const watches = 2000
	for _, size := range []int{8, 400, 1023, 2047} {
		s, before := NewHub(1).Open(1<<20, func() {}), heap()
		for i := range watches {
			s.Create(Request{Key: fmt.Appendf(nil, "%0*d", size, i)}, Position{})
			s.Take()
		}
		if taken := heap() - before; taken > s.Memory() {
			t.Errorf("a watch with a key of %d bytes takes %d and counts %d", size, taken/watches, s.Memory()/watches)
		}
		for id := range int64(watches) {
			s.Cancel(id, Position{})
		}
		if s.Memory() != 0 {
			t.Errorf("canceled watches count %d bytes", s.Memory())
		}
	}
}
