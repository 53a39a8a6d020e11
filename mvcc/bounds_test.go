package mvcc_test

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/testutil/testenv"
	"flotilla/mvcc"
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
	reference := start(t, mvcc.Options{})
	r := start(t, mvcc.Options{FlushBytes: flushBytes})
	reference.fill(5000, 1)
	r.fill(5000, 1)
	for i, batch := range [][][]byte{
		{put("large", 10_000)},
		slices.Repeat([][]byte{txn(touch)}, 100),
		// the transaction is refused at its end
		{put("before", 1), txn(all, touch), put("after", 1)},
		{txn(all)},
	} {
		if !slices.EqualFunc(r.apply(batch...), reference.apply(batch...), bytes.Equal) ||
			!bytes.Equal(r.state(), reference.state()) {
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
	state := r.state()
	batch := slices.Repeat([][]byte{txn(&pb.PutRequest{Key: []byte("large"), IgnoreValue: true})}, 50)
	full = true
	before := testenv.LiveHeap()
	if _, err := r.try(batch...); !errors.Is(err, flotilla.ErrNoSpace) {
		t.Fatalf("%v, want %v", err, flotilla.ErrNoSpace)
	}
	if kept := testenv.LiveHeap() - before; kept > 1<<20 || !bytes.Equal(r.state(), state) {
		t.Fatalf("%d bytes of the batch are kept, or the state has changed", kept)
	}
}
