package mvcc_test

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/mvcc"
)

// onYield is a Meter that is called after each 1,024 keys or records that a query passes.
type onYield struct {
	limit
	call func() error
}

func (y *onYield) Yield() error { return y.call() }

func (r *replica) rangeYielding(q *pb.RangeRequest, call func() error) ([]byte, error) {
	return r.QueryMetered(request(mvccwire.OpRange, q), &onYield{limit{bytes: math.MaxInt64}, call})
}

func countAll(revision int64) *pb.RangeRequest {
	q := everything(revision)
	q.CountOnly = true
	return q
}

// checkCount compares a Range with the same in a transaction, which passes all keys.
func (r *replica) checkCount(q *pb.RangeRequest) {
	r.t.Helper()
	got := response(r.t, r.query(request(mvccwire.OpRange, q)), new(pb.RangeResponse)).Count
	want := response(r.t, r.query(txn(q)), new(pb.TxnResponse)).Responses[0].GetResponseRange().Count
	if got != want {
		r.t.Fatalf("%v at revision %d: the count is %d, want %d", q, r.Summary().Revision, got, want)
	}
}

// churn returns a command that overwrites or deletes one of the keys of scatter, or adds one
// among them.
func churn(random *rand.Rand, keys int) []byte {
	key := fmt.Sprintf("%06d", random.IntN(keys))
	switch random.IntN(3) {
	case 0:
		return request(mvccwire.OpDeleteRange, &pb.DeleteRangeRequest{Key: []byte(key)})
	case 1:
		key += "+"
	}
	return put(key, 20)
}

func TestCachedCountsAgreeWithAPlainCount(t *testing.T) {
	const keys = 300
	key := func(i int) []byte { return fmt.Appendf(nil, "%06d", i) }
	for seed := range uint64(6) {
		d, r := requestGen{Rand: rand.New(rand.NewPCG(seed, 0))}, start(t, mvcc.Options{})
		r.store.LimitCachedCounts(2+d.Int64N(20), 8<<10<<seed)
		r.scatter(keys)
		saved, oldest := r.state(), int64(1)
		for range 600 {
			switch i := d.IntN(keys); d.IntN(40) {
			case 0:
				must(t, r.Flush())
			case 1:
				oldest = max(oldest, r.Summary().Revision-d.Int64N(20))
				r.apply(compact(oldest))
				r.tick(d.IntN(60))
			case 2:
				if d.one(4) {
					must(t, r.Restore(r.index, bytes.NewReader(saved)))
					oldest = 1
				}
			case 3, 4:
				r.apply(txn(
					&pb.DeleteRangeRequest{Key: key(i), RangeEnd: key(i + 12)},
					countAll(0),
					&pb.PutRequest{Key: key(i + 20)},
				))
			case 5:
				r.apply(
					grant(1),
					txn(&pb.PutRequest{Key: key(i), Lease: 1}),
					request(mvccwire.OpLeaseRevoke, &pb.LeaseRevokeRequest{ID: 1}),
				)
			default:
				r.apply(churn(d.Rand, keys))
			}
			r.checkCount(&pb.RangeRequest{
				Key:       key(d.IntN(keys)),
				RangeEnd:  [][]byte{{0}, key(150), key(280)}[d.IntN(3)],
				Limit:     1 + d.Int64N(3),
				CountOnly: d.one(3),
				Revision:  d.Int64N(2) * max(oldest, r.Summary().Revision-d.Int64N(40)),
			})
		}
	}
}

// The flushes are tiny, so the file has small leaves and is swept and rewritten often. The history
// has hashes of the long keys.
func TestCachedCountsOfLongKeysHoldUnderConcurrentReaders(t *testing.T) {
	r := start(t, mvcc.Options{FlushBytes: 4 << 10})
	random := rand.New(rand.NewPCG(1, 1))
	r.store.LimitCachedCounts(4, 1<<20)
	key := func(i int) []byte { return fmt.Appendf(nil, "%03d%s", i, strings.Repeat("x", i%2*200)) }
	count := func(q *pb.RangeRequest) {
		got, want := r.query(request(mvccwire.OpRange, q)), r.query(txn(q))
		_, err := mvccwire.ReadAnswer(want)
		if err == mvccwire.ErrCompacted {
			return
		}
		inTxn := response(t, want, new(pb.TxnResponse)).Responses[0].GetResponseRange()
		if response(t, got, new(pb.RangeResponse)).Count != inTxn.Count {
			t.Errorf("%v: the counts differ", q)
		}
	}
	var readers sync.WaitGroup
	defer readers.Wait()

	for i := range 600 {
		r.apply(put(string(key(random.IntN(300))), 10), txn(&pb.DeleteRangeRequest{Key: key(random.IntN(300))}))
		r.tick(1)
		if i%25 == 0 {
			r.apply(compact(r.Summary().Revision)) // often that of a deletion
		}
		q := countAll(max(1, r.Summary().Revision-random.Int64N(4)))
		q.Key = key(random.IntN(100))
		readers.Go(func() { count(q) })
		if i%4 == 0 {
			readers.Wait()
		}
	}
}

func TestCachedCountsDoNotTrustImportedVersions(t *testing.T) {
	var b bytes.Buffer
	w := state.NewWriter(&b, state.Head{Revision: 400, Compacted: -1})
	random := rand.New(rand.NewPCG(1, 1))
	for revision := int64(2); revision <= 400; revision++ {
		kv := mvccwire.KeyValue{Key: fmt.Append(nil, random.IntN(100)), Version: random.Int64N(3)}
		if kv.Version > 0 {
			kv.CreateRevision, kv.ModRevision = revision, revision
		}
		must(t, w.Record(state.Record{Revision: revision, Deleted: kv.Version == 0, KV: kv.Append(nil)}))
	}

	must(t, w.Close())
	r := start(t, mvcc.Options{})
	r.store.LimitCachedCounts(4, 1<<20)
	must(t, r.Restore(1, &b))
	for revision := range int64(400) {
		r.checkCount(countAll(revision))
	}
}

func TestAPagedListIsLinear(t *testing.T) {
	const keys = 20_000
	r, random := start(t, mvcc.Options{}), rand.New(rand.NewPCG(1, 1))
	r.scatter(keys)
	page := everything(r.Summary().Revision)
	page.Limit, page.KeysOnly = 500, true
	r.checkCount(page)
	cheaply := func(q *pb.RangeRequest) *pb.RangeResponse {
		yields := 0
		answer, err := r.rangeYielding(q, func() error {
			yields++
			return nil
		})
		must(t, err)
		if yields > 2 {
			t.Fatalf("%v has passed over %d,000 keys and records", q, yields)
		}
		return readRange(t, answer)
	}
	for left := int64(keys); left > 0; left -= page.Limit {
		for range 150 {
			r.apply(churn(random, keys))
			if left == keys/4 { // more counts than a keyspace can cache
				cheaply(countAll(0))
			}
		}
		if left%5000 == 0 {
			r.tick(tickUntilIdle)
		}
		cheaply(countAll(0))
		got := cheaply(page)
		if got.Count != left {
			t.Fatalf("the count is %d, want %d", got.Count, left)
		}
		page.Key = append(got.Kvs[len(got.Kvs)-1].Key, 0)
	}
}

func TestAPageIsTheSameWithAFullCache(t *testing.T) {
	page := everything(1900)
	page.Limit, page.MinModRevision = 500, 100
	answer := func(memory int64) []byte {
		r := start(t, mvcc.Options{Memory: memory, FlushBytes: 1 << 20})
		r.scatter(2000)
		must(t, r.Flush())
		return r.query(request(mvccwire.OpRange, page))
	}
	if !bytes.Equal(answer(128<<10), answer(0)) {
		t.Fatal("the answers differ")
	}
}

func TestTransactionsPayForEveryKeyDespiteCachedCounts(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.scatter(3000)
	r.checkCount(countAll(0))
	if work := r.Work(txn(countAll(0))); work != 3001 {
		t.Fatalf("%d steps, and released versions count 3001", work)
	}
}

func TestAnInterruptedCountIsNotCached(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.store.LimitCachedCounts(16, 1<<20)
	r.scatter(2000)
	saved, stop := r.state(), errors.New("stop")
	check := func(what string, want error, call func() error) {
		t.Helper()
		_, err := r.rangeYielding(countAll(0), call)
		if !errors.Is(err, want) || r.store.CachedCountBytes() != 0 {
			t.Fatalf("%s: %v, and %d bytes of cached counts", what, err, r.store.CachedCountBytes())
		}
	}
	check("stopped", stop, func() error { return stop })
	check("restored", nil, func() error { return r.Restore(r.index, bytes.NewReader(saved)) })
	r.tick(tickUntilIdle)
	file, err := os.ReadFile(r.path())
	must(t, err)
	must(t, os.WriteFile(r.path(), bytes.ReplaceAll(file, []byte("k001999"), []byte("k001998")), 0o600))
	check("damaged", flotilla.ErrReopen, func() error { return nil })
}

func TestCachedCountsAreBoundedAndLeaveWithTheirKeyspace(t *testing.T) {
	const maxBytes = 16 << 10
	r := start(t, mvcc.Options{})
	r.store.LimitCachedCounts(2, maxBytes)
	for g := range flotilla.GroupID(10) {
		r.make(g + 1).scatter(200)
		for revision := range int64(30) {
			r.checkCount(countAll(200 - revision))
			if r.store.CachedCountBytes() == 0 || r.store.CachedCountBytes() > maxBytes {
				t.Fatalf("%d bytes of cached counts", r.store.CachedCountBytes())
			}
		}
	}

	for g := range flotilla.GroupID(10) {
		must(t, r.store.Lookup(g+1).Close())
	}
	if left := r.store.CachedCountBytes(); left != 0 {
		t.Fatalf("%d bytes are left", left)
	}
}

// One operation lists all keys at one revision twice, in pages and as a stream, and then asks for
// 100 first pages and counts. There are 20 writes for each 500 keys that are read. Only the queries
// are timed, and the list begins without a cached count.
func BenchmarkList(b *testing.B) {
	for _, keys := range []int{150_000, 1_500_000} {
		b.Run(fmt.Sprint(keys), func(b *testing.B) {
			r, random := start(b, mvcc.Options{}), rand.New(rand.NewPCG(1, 1))
			for _, i := range random.Perm(keys) {
				r.apply(put(fmt.Sprintf("%06d", i), 256))
			}

			var paged, streamed, first, counted time.Duration
			ask := func(op mvccwire.Op, q *pb.RangeRequest, took *time.Duration) *pb.RangeResponse {
				began := time.Now()
				answer := r.query(request(op, q))
				*took += time.Since(began)
				got := response(b, answer, new(pb.RangeResponse))
				for range len(got.Kvs) / 25 {
					r.apply(churn(random, keys))
				}
				r.tick(1)
				return got
			}
			list := func(op mvccwire.Op, limit int64, took *time.Duration) {
				must(b, r.Flush())
				q := everything(r.make(1).Summary().Revision)
				q.Limit = limit
				for got := ask(op, q, took); got.More; got = ask(op, q, took) {
					q.Key = append(got.Kvs[len(got.Kvs)-1].Key, 0)
				}
			}
			for b.Loop() {
				list(mvccwire.OpRangeChunk, 0, &streamed)
				list(mvccwire.OpRange, 500, &paged)
				page := everything(0)
				page.Limit = 500
				ask(mvccwire.OpRange, page, new(time.Duration))
				for range 100 {
					ask(mvccwire.OpRange, page, &first)
					ask(mvccwire.OpRange, countAll(0), &counted)
					r.apply(churn(random, keys))
				}
			}

			b.ReportMetric(float64(paged.Microseconds())/float64(b.N*keys/500), "µs/page")
			b.ReportMetric(float64(first.Microseconds())/float64(b.N*100), "µs/first-page")
			b.ReportMetric(float64(counted.Microseconds())/float64(b.N*100), "µs/count")
			b.ReportMetric(float64(paged)/float64(streamed), "pages/stream")
		})
	}
}
