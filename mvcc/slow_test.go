//go:build integration

package mvcc_test

import (
	"bytes"
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"flotilla"
	"flotilla/internal/format/filesize"
	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
)

func TestTransactionThatReadsTooMuchIsRefused(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.fill(8, 1<<20)
	sorted := everything(0)
	sorted.SortTarget, sorted.KeysOnly = pb.RangeRequest_VALUE, true
	sorts := func(n int) []byte {
		return txn(append(
			[]proto.Message{&pb.PutRequest{Key: []byte("a")}},
			slices.Repeat([]proto.Message{sorted}, n)...,
		)...)
	}
	differs := &pb.Compare{Key: []byte{0}, RangeEnd: []byte{0}, Target: pb.Compare_VALUE, Result: pb.Compare_NOT_EQUAL}
	before := r.Summary()
	r.expect(mvccwire.ErrTooMuchWork, request(mvccwire.OpTxn, &pb.TxnRequest{
		Compare: slices.Repeat([]*pb.Compare{differs}, 1000),
	}))
	r.expect(mvccwire.ErrTooMuchWork, sorts(200))
	if r.Summary() != before {
		t.Fatalf("%+v, want %+v", r.Summary(), before)
	}
	r.expect(nil, sorts(2))
}

func TestFileStaysBoundedUnderSteadyWrites(t *testing.T) {
	const perTick, size, half = 10, 4000, 200
	for _, perBatch := range []int{1, perTick} {
		r := start(t, mvcc.Options{FlushBytes: 8 << 10})
		var peaks [2]int64
		for tick := range 2 * half {
			for range perTick / perBatch {
				r.apply(slices.Repeat([][]byte{put("a", size)}, perBatch)...)
			}
			r.apply(compact(r.Summary().Revision))
			r.tick(1)
			peaks[tick/half] = max(peaks[tick/half], r.fileSize())
		}
		if peaks[1] > peaks[0]*3/2 {
			t.Errorf("batches of %d: the file for one key grows from %d to %d bytes", perBatch, peaks[0], peaks[1])
		}
	}
}

func TestLongRangesAreRightInLittleMemory(t *testing.T) {
	const keys = 70_000 // more than a query sorts at once
	r := start(t, mvcc.Options{})
	r.scatter(keys)
	all := readRange(t, r.query(request(mvccwire.OpRange, everything(0)))).Kvs
	if len(all) != keys ||
		!slices.IsSortedFunc(all, func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Key, b.Key) }) {
		t.Fatalf("%d keys, or not in order", len(all))
	}

	byMod := slices.SortedFunc(slices.Values(all), func(a, b *mvccpb.KeyValue) int {
		return cmp.Compare(a.ModRevision, b.ModRevision)
	})
	backwards := slices.Clone(all)
	slices.Reverse(backwards)
	for _, c := range []struct {
		target pb.RangeRequest_SortTarget
		order  pb.RangeRequest_SortOrder
		want   []*mvccpb.KeyValue
	}{
		{want: all},
		{pb.RangeRequest_KEY, pb.RangeRequest_DESCEND, backwards},
		{pb.RangeRequest_MOD, pb.RangeRequest_ASCEND, byMod},
	} {
		for _, n := range []int{1, 6000, keys} {
			q, meter := everything(0), &limit{bytes: 16 << 20}
			q.SortTarget = c.target
			q.SortOrder = c.order
			q.Limit = int64(n)
			q.KeysOnly = n == 6000
			answer, err := r.QueryMetered(request(mvccwire.OpRange, q), meter)
			must(t, err)
			got := readRange(t, answer)
			same := func(a, b *mvccpb.KeyValue) bool {
				return bytes.Equal(a.Key, b.Key) &&
					a.ModRevision == b.ModRevision &&
					(q.KeysOnly || bytes.Equal(a.Value, b.Value))
			}
			if !slices.EqualFunc(got.Kvs, c.want[:n], same) || got.Count != keys || got.More != (n < keys) ||
				meter.peak < int64(len(answer)) {
				t.Errorf("%v: %d pairs of %d, more %t; %d bytes reserved for %d",
					q, len(got.Kvs), got.Count, got.More, meter.peak, len(answer))
			}
		}
	}
}

// Replicas differ in their memory, and must not differ in their state.
func TestOutcomeOfACommandDoesNotDependOnMemory(t *testing.T) {
	rich, poor := start(t, mvcc.Options{}), start(t, mvcc.Options{})
	rich.fill(8, 1<<20)
	poor.fill(8, 1<<20)
	for _, c := range []struct {
		lists      int
		rich, poor error
	}{{7, nil, mvccwire.ErrAnswerDropped}, {8, mvccwire.ErrAnswerTooLarge, mvccwire.ErrAnswerTooLarge}} {
		command := txn(append(
			[]proto.Message{&pb.PutRequest{Key: []byte("a")}},
			slices.Repeat([]proto.Message{everything(0)}, c.lists)...,
		)...)
		rich.expect(c.rich, command)
		poor.index++
		meter := &limit{bytes: 1 << 20}
		results, err := poor.ApplyMetered([]flotilla.Command{{Index: poor.index, Term: 1, Data: command}}, meter)
		must(t, err)
		_, err = mvccwire.ReadAnswer(results[0])
		if err != c.poor || meter.peak > meter.bytes || !bytes.Equal(rich.state(), poor.state()) {
			t.Errorf("%d lists: %v in %d bytes, want %v and equal states", c.lists, err, meter.peak, c.poor)
		}
	}
}

func TestDeletingAndCompactingFitsInTheFootprint(t *testing.T) {
	for _, shape := range [][2]int{{16, 100}, {200, 1}, {2000, 1}} {
		for _, end := range []string{"\x00", "4"} {
			d := onSmallDisk(t, shape[0], shape[1], 64<<10)
			f, before := d.Footprint(), d.fileSize()
			d.size = before + f.Delete + f.File
			d.store.Squeeze(true)
			d.apply(deleteBelow(end), put("later", 1))
			d.expect(nil, compact(d.Summary().Revision))
			d.tick(1000)
			if !d.Swept() || d.fileSize() > before*4/5 {
				t.Errorf("keys and values of %v bytes, deleted below %q: the file went from %d to %d bytes; swept: %v",
					shape, end, before, d.fileSize(), d.Swept())
			}
		}
	}
}

func TestRightsFollowTheModel(t *testing.T) {
	outcomes := map[bool]int{}
	for seed := range uint64(6) {
		r := start(t, mvcc.Options{}).enableAuthForAnn()
		d := requestGen{rand.New(rand.NewPCG(seed, 22)), 1}
		for step := range 500 {
			r.apply(d.authCommand(), grant(d.lease()), request(mvccwire.OpPut, &pb.PutRequest{
				Key:   d.key(),
				Lease: d.lease(),
			}))
			if d.one(40) {
				before, summary := r.state(), r.Summary()
				if d.one(2) {
					must(t, r.Restore(r.index, bytes.NewReader(before)))
				}
				must(t, r.Flush())
				r.crash()
				if !bytes.Equal(before, r.state()) || summary != r.Summary() {
					t.Fatalf("seed %d, step %d: the state has changed with a restart", seed, step)
				}
			}

			op, message := d.attempt(false)
			want, err := modelOf(r).allows(message), r.serve(as(ann, request(op, message)))
			outcomes[want]++
			if want == (err == mvccwire.ErrPermissionDenied) {
				t.Fatalf("seed %d, step %d: %T %v: %v, with %+v", seed, step, message, message, err, modelOf(r))
			}
		}
	}
	if min(outcomes[true], outcomes[false]) < 400 {
		t.Errorf("allowed and refused: %v", outcomes)
	}
}

func TestTheFootprintPredictsTheFile(t *testing.T) {
	for _, shape := range [][2]int{{16, 1}, {200, 1}, {2000, 1}, {9000, 1}, {16, 2000}} {
		d := onSmallDisk(t, shape[0], shape[1], 64<<10)
		near := func(what string, estimate, real int64) {
			t.Helper()
			if estimate < real*5/6 || estimate > 2*real+64<<10 {
				t.Errorf("keys and values of %v bytes: %s is estimated as %d, and is %d", shape, what, estimate, real)
			}
		}
		before := d.fileSize()
		near("the restored file", d.Footprint().File, before)
		streamed, err := filesize.OfState(d.WriteState)
		must(t, err)
		near("the file of the state", streamed, before)
		cost, err := d.DeleteCost(t.Context(), deleteBelow("\x00"), math.MaxInt64)
		must(t, err)
		d.expect(nil, deleteBelow("\x00"))
		must(t, d.Flush())
		near("the cost of a delete", cost, d.fileSize()-before)
	}
}
