package mvcc_test

import (
	"bytes"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
	"flotilla/raft/multiraft"
	"flotilla/raft/multiraft/machinetest"
)

var seeds = flag.Uint64("seeds", 6, "seeds of the random tests")

func TestMachineKeepsTheContractOfADurable(t *testing.T) {
	machinetest.Run(t, machinetest.Harness{
		New: func(t testing.TB) multiraft.Snapshotter { // unlike start, with syncs
			return (&replica{t: t, dir: t.TempDir(), options: mvcc.Options{FlushBytes: 4 << 10}}).open()
		},
		Command: func(rng *rand.Rand) []byte { return requestGen{rng, rng.Int64N(200)}.command() },
		Query:   func(rng *rand.Rand) []byte { return requestGen{rng, rng.Int64N(200)}.query() },
		Reopen: func(t testing.TB, m multiraft.Snapshotter) (multiraft.Snapshotter, flotilla.Index) {
			r := m.(*replica)
			must(t, r.store.Close())
			return r.open(), r.Applied()
		},
		Crash: func(t testing.TB, m multiraft.Snapshotter) (multiraft.Snapshotter, flotilla.Index) {
			r := start(t, mvcc.Options{})
			must(t, os.CopyFS(r.dir, os.DirFS(m.(*replica).dir)))
			r.crash()
			return r, r.Applied()
		},
	})
}

// history has the pairs of each revision, by key, as the events report them.
type history []map[string]string

func (h *history) follow(t *testing.T, r *replica) {
	c, err := r.Changes(int64(len(*h)), 1, true)
	must(t, err)
	before := (*h)[len(*h)-1]
	pairs := maps.Clone(before)
	for _, e := range c.Events {
		kv, _ := mvccwire.ReadKeyValue(e.KV)
		if kv.ModRevision != int64(len(*h)) || kv.Version != 1 && string(e.Prev) != before[string(e.Key)] {
			t.Fatalf("revision %d has the event %+v", len(*h), e)
		}
		pairs[string(e.Key)] = string(e.KV)
		if e.Deleted {
			delete(pairs, string(e.Key))
		}
	}
	if len(c.Events) > 0 {
		*h = append(*h, pairs)
	}
}

func (h history) check(t *testing.T, r *replica, revision int64) {
	s := r.Summary()
	revision = min(max(revision, s.Compacted, 1), s.Revision)
	var want []byte
	for _, key := range slices.Sorted(maps.Keys(h[revision])) {
		want = mvccwire.AppendBytes(want, etcdfield.RangeResponseKvs, []byte(h[revision][key]))
	}

	want = mvccwire.AppendInt(want, etcdfield.RangeResponseCount, int64(len(h[revision])))
	got := r.query(request(mvccwire.OpRange, everything(revision)))
	if !bytes.Equal(got[mvccwire.AnswerHead:], want) {
		t.Fatalf("the pairs at %d are not those of the events", revision)
	}

	page := everything(revision)
	page.Limit = 1
	answer := response(t, r.query(request(mvccwire.OpRange, page)), &pb.RangeResponse{})
	if got := answer.Count; got != int64(len(h[revision])) {
		t.Fatalf("a page at %d counts %d keys, want %d", revision, got, len(h[revision]))
	}

	size := 64 * s.Leases
	for _, pair := range h[s.Revision] {
		size += int64(len(pair)) + 64
	}
	if s.SizeInUse != size || s.Keys != int64(len(h[s.Revision])) {
		t.Fatalf("%+v, want %d bytes in use and %d keys", s, size, len(h[s.Revision]))
	}
}

// One replica stays in memory. The other flushes, sweeps, rewrites, fills its disk, crashes and
// restores at random.
func TestStorageChangesNoAnswer(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { playSeed(t, seed) })
	}
}

func playSeed(t *testing.T, seed uint64) {
	d, tight := requestGen{Rand: rand.New(rand.NewPCG(seed, 0))}, false
	var reference, stressed *replica
	lowSpace := false // a rewrite then takes the place of the sweep
	reference, stressed = start(t, mvcc.Options{}), start(
		t,
		mvcc.Options{FlushBytes: 512 << (seed % 6), FreeSpace: func(string) (int64, error) {
			if tight && d.one(3) {
				return 0, nil
			}
			if lowSpace {
				return storeReserve + 2*stressed.Live() - 1, nil
			}
			return 1 << 40, nil
		}},
	)
	var log, results [][]byte
	model := history{{}, {}}
	for range 300 {
		for range 1 + d.IntN(4) {
			log = append(log, d.command())
			results = append(results, reference.apply(log[len(log)-1])...)
			model.follow(t, reference)
			d.revision = reference.Summary().Revision
		}

		switch d.IntN(50) {
		case 0:
			must(t, stressed.store.Close())
			stressed.open()
		case 1, 2:
			stressed.crash()
		case 3:
			must(t, stressed.Restore(reference.index, bytes.NewReader(reference.state())))
			stressed.index = reference.index
		}

		if from := stressed.index; !slices.EqualFunc(stressed.apply(log[from:]...), results[from:], bytes.Equal) {
			t.Fatalf("the results after %d differ", from)
		}
		if seed%2 == 1 && d.one(2) {
			must(t, stressed.Flush())
			lowSpace = true
		}

		tight = d.one(30)
		stressed.tick(d.IntN(9))
		tight, lowSpace = false, false
		model.check(t, stressed, d.recent())
		if q := d.query(); !bytes.Equal(reference.query(q), stressed.query(q)) {
			t.Fatalf("the answers to %q differ", q)
		}

		from := d.recent()
		want, _ := reference.Changes(from, 2000, true)
		if got, err := stressed.Changes(from, 2000, true); err != nil || !reflect.DeepEqual(got, want) {
			t.Fatalf("the changes from %d differ: %v", from, err)
		}
		if reference.Summary() != stressed.Summary() ||
			d.one(5) && !bytes.Equal(reference.state(), stressed.compared()) {
			t.Fatalf("the states differ: %+v and %+v", reference.Summary(), stressed.Summary())
		}
	}
}

func TestReadersSeeWholeTransactionsWhileFilesChange(t *testing.T) {
	r := start(t, mvcc.Options{FlushBytes: 2 << 10})
	both := txn(&pb.PutRequest{Key: []byte("a"), Value: make([]byte, 300)}, &pb.PutRequest{Key: []byte("z")})
	r.apply(both)
	want := r.state()
	frozen, err := r.Freeze()
	must(t, err)
	defer frozen.Close()

	var others sync.WaitGroup
	var done atomic.Bool
	defer others.Wait()
	defer done.Store(true)

	for range 3 {
		others.Go(func() {
			for !done.Load() {
				r.store.Tick()
				answer := r.query(request(mvccwire.OpRange, everything(0)))
				a, _ := mvccwire.ReadAnswer(answer)
				kvs := response(t, answer, &pb.RangeResponse{}).Kvs
				if kvs[0].ModRevision != a.Revision || kvs[1].ModRevision != a.Revision {
					t.Errorf("at %d: %v", a.Revision, kvs)
				}
				if _, err := r.Tail(a.Revision, 1, true); err != nil {
					t.Error(err)
				}
			}
		})
	}

	for i := range int64(1000) {
		r.apply(both, compact(i))
		if i%300 == 0 {
			must(t, r.Restore(r.index, bytes.NewReader(r.state())))
		}
	}

	var got bytes.Buffer
	if _, err := frozen.WriteTo(&got); err != nil || !bytes.Equal(got.Bytes(), want) {
		t.Fatalf("the frozen state has changed: %v", err)
	}
}

// Any bytes may come as a command, a query or a snapshot. The machine must not fail, and its state
// must stay restorable.
func FuzzMachine(f *testing.F) {
	r, d := start(f, mvcc.Options{}), requestGen{rand.New(rand.NewPCG(1, 1)), 10}
	for range 25 {
		r.apply(d.command())
		f.Add(d.command())
		f.Add(d.query())
	}

	f.Add(r.state())
	r.apply(mvccwire.SetQuota(0))
	r.enableAuthForAnn()
	for range 10 {
		r.apply(d.authCommand())
		f.Add(as(root, d.authCommand()))
		f.Add(as(ann, d.command()))
	}

	f.Add(addUser("bob"))
	f.Add(mvccwire.AskCredentials("ann"))
	f.Add(mvccwire.RequestAs(mvccwire.OpPermit, ann, mvccwire.Permit(mvccwire.NeedRead, d.key(), d.end())))
	base := r.state()
	f.Add(base)
	f.Fuzz(func(t *testing.T, input []byte) {
		r.t = t
		if r.Restore(r.index, bytes.NewReader(input)) != nil {
			must(t, r.Restore(r.index, bytes.NewReader(base)))
		}
		r.query(input)
		_, refusal := mvccwire.ReadAnswer(r.apply(input)[0])
		_, err := mvcc.Check(input, mvcc.MaxTxnOps)
		if refusal == nil && (err != nil || mvcc.Vet(input) != nil) {
			t.Fatalf("applied what Check or Vet refuses: %v", err)
		}
		state, summary := r.state(), r.Summary()
		must(t, r.Restore(r.index, bytes.NewReader(state)))
		if !bytes.Equal(state, r.state()) || summary != r.Summary() {
			t.Fatal("a restore has changed the state")
		}
	})
}
