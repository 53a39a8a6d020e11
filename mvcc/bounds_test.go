package mvcc_test

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"flotilla"
	"flotilla/internal/testutil/testenv"
	"flotilla/mvcc"
	"flotilla/mvcc/mvccwire"
)

func (r *replica) fill(keys, size int) {
	for i := range keys {
		r.apply(put(i, size))
	}
}

func TestShortCommandsWithLargeEffectsStayOutOfMemory(t *testing.T) {
	const flushBytes = 16 << 10
	all := &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}
	touch := &pb.PutRequest{Key: []byte("large"), IgnoreValue: true}
	reference, r := start(t, mvcc.Options{}), start(t, mvcc.Options{FlushBytes: flushBytes})
	reference.fill(5000, 1)
	r.fill(5000, 1)
	for i, batch := range [][][]byte{
		{put("large", 10_000)},
		slices.Repeat([][]byte{txn(touch)}, 100),
		{put("before", 1), txn(all, touch), put("after", 1)}, // the transaction is refused at its end
		{txn(all)},
	} {
		if !slices.EqualFunc(r.apply(batch...), reference.apply(batch...), bytes.Equal) || !bytes.Equal(r.state(), reference.state()) {
			t.Fatalf("batch %d: the answers or states differ", i)
		}
		if dirty := r.store.Load()[2]; dirty > 8*flushBytes {
			t.Errorf("batch %d leaves %d bytes in memory", i, dirty)
		}
	}
	if keys := r.Summary().Keys; keys != 0 {
		t.Fatalf("%d keys are left", keys)
	}
}

func TestDroppedBatchLeavesNeitherChangesNorMemory(t *testing.T) {
	full := false
	r := start(t, mvcc.Options{FlushBytes: 1 << 20, FreeSpace: func(string) (int64, error) {
		if full {
			return 0, nil
		}
		return 1 << 40, nil
	}})
	r.apply(put("large", 100_000))
	state, batch := r.state(), slices.Repeat([][]byte{txn(&pb.PutRequest{Key: []byte("large"), IgnoreValue: true})}, 50)
	full = true
	before := testenv.LiveHeap()
	if _, err := r.try(batch...); !errors.Is(err, flotilla.ErrNoSpace) {
		t.Fatalf("%v, want %v", err, flotilla.ErrNoSpace)
	}
	if kept := testenv.LiveHeap() - before; kept > 1<<20 || !bytes.Equal(r.state(), state) {
		t.Fatalf("%d bytes of the batch are kept, or the state has changed", kept)
	}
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

func TestTransactionThatReadsTooMuchIsRefused(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.fill(8, 1<<20)
	sorted := everything(0)
	sorted.SortTarget, sorted.KeysOnly = pb.RangeRequest_VALUE, true
	sorts := func(n int) []byte {
		return txn(append([]proto.Message{&pb.PutRequest{Key: []byte("a")}}, slices.Repeat([]proto.Message{sorted}, n)...)...)
	}
	differs := &pb.Compare{Key: []byte{0}, RangeEnd: []byte{0}, Target: pb.Compare_VALUE, Result: pb.Compare_NOT_EQUAL}
	before := r.Summary()
	r.expect(mvccwire.ErrTooMuchWork, request(mvccwire.OpTxn, &pb.TxnRequest{Compare: slices.Repeat([]*pb.Compare{differs}, 1000)}))
	if r.expect(mvccwire.ErrTooMuchWork, sorts(200)); r.Summary() != before {
		t.Fatalf("%+v, want %+v", r.Summary(), before)
	}
	r.expect(nil, sorts(2))
}

func TestQueryCanLowerTheLimitOfItsAnswer(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.fill(3, 1000)
	for limit, want := range map[int64]error{2000: mvccwire.ErrAnswerTooLarge, 4000: nil} {
		for _, q := range [][]byte{request(mvccwire.OpRange, everything(0)), txn(everything(0))} {
			if _, err := mvccwire.ReadAnswer(r.query(mvccwire.Within(q, limit))); err != want {
				t.Errorf("within %d bytes: %v, want %v", limit, err, want)
			}
		}
	}
}
