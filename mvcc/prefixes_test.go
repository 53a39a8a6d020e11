package mvcc_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/admin/status/diagnose"
	"flotilla/mvcc"
)

func TestPrefixesAddUpToTheSizeAndToWhatACompactionFrees(t *testing.T) {
	r := start(t, mvcc.Options{FlushBytes: 4 << 10})
	random := rand.New(rand.NewPCG(1, 2))
	for round := range 100 {
		for range 12 {
			// the history has only the hash of a long key
			key := fmt.Sprintf("%0*d", 1+random.IntN(2)*200, random.IntN(4))
			r.apply(put(key, random.IntN(100)))
			if random.IntN(3) == 0 {
				r.apply(txn(&pb.DeleteRangeRequest{Key: []byte(key)}))
			}
		}

		r.apply(compact(r.Summary().Revision - random.Int64N(30)))
		r.tick(random.IntN(20))
		got, before := r.UsageOfAllKeys(), r.Summary()
		if got.Bytes() != before.Size || got.LiveBytes != before.SizeInUse || got.Keys != before.Keys {
			t.Fatalf("round %d: the keys have %+v, and the keyspace %+v", round, got, before)
		}
		if round%10 == 0 {
			r.apply(compact(before.Revision))
			if before.Size-r.Summary().Size != got.HistoryBytes {
				t.Fatalf("round %d: %d bytes were freed, and not %d",
					round, before.Size-r.Summary().Size, got.HistoryBytes)
			}
		}
	}
}

// endingMeter allows all memory, and no time.
type endingMeter struct{ mvcc.Meter }

func (endingMeter) Reserve(int64) bool { return true }
func (endingMeter) Yield() error       { return context.Canceled }

func TestAnEstimateOfThePrefixesIsCloseToTheCount(t *testing.T) {
	r := start(t, mvcc.Options{FlushBytes: 1 << 20})
	for i := range 3000 {
		r.apply(put(fmt.Sprint("/a/small/", i), 100), put("/m/hot", 500), put(fmt.Sprint("/n/gone/", i), 200))
		if i%100 == 0 {
			r.apply(put(fmt.Sprint("/z/large/", i), 40<<10))
			r.tick(1)
		}
	}

	r.apply(txn(&pb.DeleteRangeRequest{Key: []byte("/n/"), RangeEnd: []byte("/n0")}), compact(3000))
	exact, err := r.LargestPrefixes(nil)
	if err != nil || exact.Provisional || exact.Estimated || len(exact.Rows) != 4 {
		t.Fatalf("counted %+v, %v", exact, err)
	}

	estimate, err := r.LargestPrefixesWithin(4000, 1500)
	if err != nil || !estimate.Provisional || !estimate.Estimated {
		t.Fatalf("estimated %+v, %v", estimate, err)
	}

	near := func(a, b int64) bool { return math.Abs(float64(a-b)) < 0.03*float64(exact.TotalBytes) }
	for _, want := range exact.Rows {
		if !slices.ContainsFunc(estimate.Rows, func(got diagnose.PrefixRow) bool {
			return string(got.Prefix) == string(want.Prefix) &&
				near(got.LiveBytes, want.LiveBytes) &&
				near(got.HistoryBytes, want.HistoryBytes)
		}) {
			t.Errorf("%s has %+v, but the estimate is %+v", want.Prefix, want.Usage, estimate.Rows)
		}
	}

	if _, err := r.LargestPrefixes(endingMeter{}); !errors.Is(err, context.Canceled) {
		t.Errorf("a count without time has ended with %v", err)
	}
	r.expect(nil, put("still in service", 1))
}

// BenchmarkLargestPrefixes has small keys, a few large values that sort last, and one hot key. It
// also reports the largest error of a row, in percent of the keyspace.
func BenchmarkLargestPrefixes(b *testing.B) {
	for _, keys := range []int{100_000, 3_000_000} {
		b.Run(fmt.Sprint(keys), func(b *testing.B) {
			r := start(b, mvcc.Options{})
			for i := 0; i < keys; i += 10_000 {
				batch := [][]byte{put(fmt.Sprint("/z/large/", i), 1<<20)}
				for k := i; k < i+10_000; k++ {
					batch = append(batch, put(fmt.Sprintf("/registry/events/ns-%d/%08d", min(k%10, 3), k), 300))
					if k%10 == 0 {
						batch = append(batch, put("/hot", 1000))
					}
				}
				r.apply(batch...)
				r.tick(1)
			}

			exact, err := r.LargestPrefixesWithin(math.MaxInt64, 0)
			must(b, err)
			var got diagnose.PrefixListing
			for b.Loop() {
				got, err = r.LargestPrefixes(nil)
				must(b, err)
			}

			off, worst := map[string]int64{}, 0.0
			for _, row := range got.Rows {
				off[string(row.Prefix)] = row.Bytes()
			}

			for _, row := range exact.Rows {
				worst = max(worst, math.Abs(float64(off[string(row.Prefix)]-row.Bytes())))
			}
			b.ReportMetric(100*worst/float64(exact.TotalBytes), "%error")
			b.ReportMetric(float64(exact.TotalBytes>>20), "MiB")
		})
	}
}
