package mvcc_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
	"flotilla/mvcc/watch"
)

func wantsAll([]byte, bool) (event, prev bool) { return true, true }

// resume returns, by watch, what a stream gets until it has caught up, and how many of its slices
// have leapt. plan is Stream.PlanLeap, or returns nil for a plain walk.
func (r *replica) resume(
	requests []watch.Request,
	maxBytes int,
	plan func(*watch.Stream) *watch.Leap,
) (got map[int64][]string, leaps int) {
	now := r.Summary()
	stream := watch.NewHub(now.Revision).Open(1<<20, func() {})
	for _, request := range requests {
		stream.Create(request, watch.Position{})
	}

	for from, behind := stream.Behind(); behind; from, behind = stream.Behind() {
		q, l := mvcc.SliceQuery{From: from, MaxBytes: maxBytes, Wants: wantsAll}, plan(stream)
		if l != nil {
			q.From = l.From
			for _, keys := range l.Ranges {
				q.Ranges = append(q.Ranges, mvcc.KeyRange(keys))
			}
		}

		s, err := r.Slice(q)
		must(r.t, err)
		b := watch.Batch{From: q.From, Through: s.Through, Compacted: now.Compacted}
		large := s.Rest > 0 || s.Need > 0
		for _, e := range s.Events {
			b.Events = append(b.Events, watch.Event(e))
		}

		switch {
		case large:
			maxBytes *= 2
		case l == nil:
			stream.CatchUp(b)
		default:
			stream.Leap(l, b)
		}
		if s.Leapt {
			leaps++
		} else if l != nil && large {
			stream.Walk(l)
		}
	}

	got = map[int64][]string{}
	for _, response := range stream.Take() {
		if response.Canceled {
			got[response.ID] = append(got[response.ID], fmt.Sprint("canceled at ", response.Compacted))
		}
		for e := range response.Events() {
			got[response.ID] = append(got[response.ID], fmt.Sprint(
				e.Revision, e.Deleted, string(e.KV), "after", string(e.Prev),
			))
		}
	}
	return got, leaps
}

// The keys are put, deleted and made again, while the replica compacts, flushes, sweeps and is
// restored.
func TestLeapingWatchGetsWhatAWalkGets(t *testing.T) {
	leaps := 0
	for seed := range *seeds {
		d, r := requestGen{Rand: rand.New(rand.NewPCG(seed, 1))}, start(t, mvcc.Options{FlushBytes: 512 << (seed % 6)})
		for range 60 {
			for range 1 + d.IntN(4) {
				r.apply(d.command())
				d.revision = r.Summary().Revision
			}

			r.tick(d.IntN(9))
			if d.one(30) {
				must(t, r.Restore(r.index, bytes.NewReader(r.state())))
			}

			var requests []watch.Request
			for range 1 + d.IntN(3) {
				options := watch.Options{PrevKV: d.one(2), NoPut: d.one(6), NoDelete: d.one(6)}
				requests = append(requests, watch.Request{
					Key:     d.key(),
					End:     d.end(),
					Start:   max(d.recent(), 1),
					Options: options,
				})
			}
			if d.one(2) {
				requests[0].Start = max(r.Summary().Compacted, 1)
			}

			want, _ := r.resume(requests, 1<<20, func(*watch.Stream) *watch.Leap { return nil })
			got, n := r.resume(requests, 256<<d.IntN(8), (*watch.Stream).PlanLeap)
			leaps += n
			if !reflect.DeepEqual(got, want) {
				t.Fatalf("seed %d: %+v got\n%#v, want\n%#v", seed, requests, got, want)
			}
		}
	}
	if leaps < 30*int(*seeds) {
		t.Errorf("only %d slices have leapt", leaps)
	}
}

func TestLeapGivesUpOnManyKeysOrChanges(t *testing.T) {
	r := start(t, mvcc.Options{})
	var commands [][]byte
	for i := range 300 {
		commands = append(commands, put(fmt.Sprintf("wide/%01000d", i), 1))
	}

	for range 300 {
		commands = append(commands, put("hot", 1))
	}
	r.apply(append(commands, put("quiet", 1))...)
	for keys, leaps := range map[mvcc.KeyRange]bool{
		{Key: "quiet", End: "r", From: 2}: true,
		{Key: "hot", End: "i", From: 601}: true,
		{Key: "hot", End: "i", From: 2}:   false,
		{Key: "quiet", From: 400}:         true,
		{Key: "quiet", From: 600}:         false,
	} {
		s, err := r.Slice(mvcc.SliceQuery{
			From:     keys.From,
			MaxBytes: 1 << 20,
			Wants:    wantsAll,
			Ranges:   []mvcc.KeyRange{keys},
		})
		must(t, err)
		if s.Leapt != leaps || leaps && (len(s.Events) != 1 || s.Through != 602) || len(s.Events) > 4 {
			t.Errorf("%+v: leapt %v, with %d events up to revision %d", keys, s.Leapt, len(s.Events), s.Through)
		}
	}
}

func TestLeapOverALargeRevisionMayPassManyKeys(t *testing.T) {
	r := start(t, mvcc.Options{})
	var commands [][]byte
	for i := range 2100 {
		commands = append(commands, put(fmt.Sprint("jobs/", i), 1), put(fmt.Sprint("wide/", i), 1))
	}

	r.apply(commands...)
	r.apply(request(mvccwire.OpDeleteRange, &pb.DeleteRangeRequest{Key: []byte("j"), RangeEnd: []byte("k")}))
	s, err := r.Slice(mvcc.SliceQuery{
		From:     r.Summary().Revision,
		MaxBytes: 4 << 10,
		Wants:    wantsAll,
		Ranges:   []mvcc.KeyRange{{Key: "w"}},
	})
	must(t, err)
	if !s.Leapt || s.Through != s.Revision {
		t.Errorf("leapt %v, up to revision %d of %d", s.Leapt, s.Through, s.Revision)
	}
}

// A watcher may have seen the skipped revisions at the replicas that were lost, so it must be told
// to list again.
func TestLeapStopsAtSkippedRevisions(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.apply(put("a", 1), put("b", 1), mvccwire.Request(mvccwire.OpRecover, nil), put("a", 1))
	s, err := r.Slice(mvcc.SliceQuery{
		From:     2,
		MaxBytes: 1 << 20,
		Wants:    wantsAll,
		Ranges:   []mvcc.KeyRange{{Key: "a", End: "b"}},
	})
	must(t, err)
	if s.Through != 3 || s.Revision < 1000 {
		t.Errorf("the slice goes up to revision %d of %d, want 3", s.Through, s.Revision)
	}
}
