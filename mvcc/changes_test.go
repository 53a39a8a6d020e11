package mvcc_test

import (
	"reflect"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
)

func TestSlicesAreBoundedAndAddUpToTheHistory(t *testing.T) {
	r := start(t, mvcc.Options{FlushBytes: 16 << 10})
	for i := range 200 {
		r.apply(put(i, 10*i))
	}

	r.apply(request(mvccwire.OpDeleteRange, &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}), put("a", 1))
	want, err := r.Tail(2, 1<<30, true)
	must(t, err)
	var got []mvcc.Event
	q := mvcc.SliceQuery{From: 2, MaxBytes: 1000, Wants: func([]byte, bool) (event, prev bool) { return true, true }}
	for q.From <= want.Revision {
		s, err := r.Slice(q)
		must(t, err)
		size := 0
		for _, e := range s.Events {
			size += len(e.KV) + len(e.Prev)
		}
		if size > q.MaxBytes {
			t.Fatalf("%d bytes in a slice of %d", size, q.MaxBytes)
		}
		q.MaxBytes = max(s.Need, 1000)
		if s.Need == 0 {
			got, q.From, q.Skip = append(got, s.Events...), s.Through+1, s.Rest
		}
	}
	if !reflect.DeepEqual(got, want.Events) {
		t.Errorf("the slices have %d events, which differ from the %d of the history", len(got), len(want.Events))
	}
}
