package mvcc_test

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/ownfield"
	"flotilla/mvcc"
)

func TestRefusalsAreEtcds(t *testing.T) {
	for r := mvccwire.ErrEmptyKey; r <= mvccwire.ErrCorrupt; r++ {
		known, ok := rpctypes.Error(status.Error(codes.Unknown, r.Error())).(rpctypes.EtcdError)
		if !ok || uint32(known.Code()) != r.Code() {
			t.Errorf("etcd has no error %q with code %d", r, r.Code())
		}
	}
}

func TestRefusedCommandChangesNothing(t *testing.T) {
	r := start(t, mvcc.Options{})
	a, b := []byte("a"), []byte("b")
	r.apply(put("a", 1), put("a", 1), compact(3), grant(1))
	for i := range 65 {
		r.apply(put(i, 1<<10))
	}

	before, putB := r.state(), &pb.PutRequest{Key: b, Lease: 1}
	deep := &pb.TxnRequest{}
	for range 300 {
		deep = &pb.TxnRequest{Success: ops(deep)}
	}

	for want, commands := range map[error][][]byte{
		mvccwire.ErrMalformed:      {nil, {200}, {byte(mvccwire.OpPut), 10, 5}, {byte(mvccwire.OpHash)}, mvccwire.SetQuota(-1)},
		mvccwire.ErrEmptyKey:       {put("", 1), txn(putB, &pb.RangeRequest{})},
		mvccwire.ErrTooManyOps:     {txn(deep)},
		mvccwire.ErrDuplicateKey:   {txn(putB, putB), txn(&pb.TxnRequest{Failure: ops(putB)}, &pb.DeleteRangeRequest{Key: a, RangeEnd: []byte("c")})},
		mvccwire.ErrCompacted:      {compact(3), txn(putB, everything(2))},
		mvccwire.ErrFutureRevision: {compact(99), txn(putB, everything(69))},
		mvccwire.ErrLeaseExists:    {grant(1)},
		mvccwire.ErrLeaseNotFound: {
			txn(putB, &pb.PutRequest{Key: a, Lease: 2}), mvccwire.Expire(1, 2),
			mvccwire.AppendInt(mvccwire.Expire(1, 1), ownfield.ExpireTerm, 2),
		},
		mvccwire.ErrKeyNotFound:    {txn(putB, &pb.DeleteRangeRequest{Key: a, RangeEnd: []byte{0}}, &pb.PutRequest{Key: a, IgnoreValue: true})},
		mvccwire.ErrAnswerTooLarge: {txn(append([]proto.Message{putB}, slices.Repeat([]proto.Message{everything(0)}, 1024)...)...)},
	} {
		for _, c := range commands {
			r.expect(want, c)
			if !bytes.Equal(r.state(), before) {
				t.Fatalf("%.40q has changed the state", c)
			}
		}
	}

	got := response(t, r.query(request(mvccwire.OpRange, everything(0))), &pb.RangeResponse{})
	if got.Count != 66 {
		t.Fatalf("%d keys", got.Count)
	}
}

func TestRangeOptions(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.apply(put("d", 2), put("b", 4), put("a", 3), put("c", 1), put("b", 4))
	for want, q := range map[string]*pb.RangeRequest{
		"abcd 4 false": {Limit: 4},
		"ab 4 true":    {Limit: 2},
		" 4 false":     {Limit: 2, CountOnly: true},
		"bd 2 false":   {Revision: 3},
		"dc 4 true":    {Limit: 2, SortOrder: pb.RangeRequest_DESCEND},
		"cdab 4 false": {SortTarget: pb.RangeRequest_VALUE, KeysOnly: true},
		"d 4 true":     {Limit: 1, SortTarget: pb.RangeRequest_CREATE, SortOrder: pb.RangeRequest_ASCEND},
		"c 4 true":     {Limit: 1, SortTarget: pb.RangeRequest_MOD, SortOrder: pb.RangeRequest_DESCEND, MaxModRevision: 5},
		"b 4 false":    {Limit: 1, MinModRevision: 5, MaxCreateRevision: 4},
	} {
		proto.Merge(q, everything(0))
		got := response(t, r.query(request(mvccwire.OpRange, q)), &pb.RangeResponse{})
		keys := []byte{}
		for _, kv := range got.Kvs {
			keys = append(keys, kv.Key...)
		}
		if s := fmt.Sprintf("%s %d %t", keys, got.Count, got.More); s != want {
			t.Errorf("%v: %q, want %q", q, s, want)
		}
	}
}

func TestStreamIsTheRangeAtOneRevision(t *testing.T) {
	r := start(t, mvcc.Options{})
	for i := range 7 {
		r.apply(put(i, 400<<10))
	}

	for _, limit := range []int64{0, -1, 4, 5, 7} {
		q := everything(0)
		q.Limit = limit
		query, revision := request(mvccwire.OpRange, q), r.Summary().Revision
		want := r.query(query)[mvccwire.AnswerHead:]
		var got []byte
		must(t, mvcc.StreamRange(query[1:], r.Query, func(c mvccwire.Answer, last bool) error {
			got = append(got, c.Message...)
			if c.Revision != revision || len(c.Message) > 1<<20 || last != (len(got) == len(want)) {
				t.Errorf("limit %d: a chunk of %d bytes at %d, last: %t", limit, len(c.Message), c.Revision, last)
			}
			r.apply(put(6, 400<<10))
			return nil
		}))
		if !bytes.Equal(got, want) {
			t.Errorf("limit %d: the chunks do not add up to the range", limit)
		}
	}
}

func TestStreamWithASortTargetIsSorted(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.apply(put("d", 400<<10), put("b", 400<<10), put("a", 400<<10), put("c", 400<<10))
	for _, q := range []*pb.RangeRequest{{}, {Limit: 2}, {KeysOnly: true}, {CountOnly: true}, {Revision: 3}} {
		proto.Merge(q, everything(0))
		q.SortTarget = pb.RangeRequest_MOD
		query := request(mvccwire.OpRange, q)
		var got []byte
		must(t, mvcc.StreamRange(query[1:], r.Query, func(c mvccwire.Answer, _ bool) error {
			got = append(got, c.Message...)
			return nil
		}))
		if !bytes.Equal(got, r.query(query)[mvccwire.AnswerHead:]) {
			t.Errorf("%v: the stream differs from the range", q)
		}
	}
}

func TestNoSpaceClearsItself(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.apply(mvccwire.SetQuota(2500), grant(1), put("a", 1000), put("b", 1000))
	r.expect(mvccwire.ErrNoSpace, put("c", 1000))
	r.expect(mvccwire.ErrNoSpace, grant(2))
	r.expect(nil, request(mvccwire.OpLeaseRenew, &pb.LeaseKeepAliveRequest{ID: 1}))
	r.expect(nil, txn(&pb.DeleteRangeRequest{Key: []byte("a")}))
	r.expect(mvccwire.ErrNoSpace, put("c", 1))
	r.expect(nil, compact(4))
	r.expect(nil, put("c", 1000))
	for _, remedy := range [][]byte{
		request(mvccwire.OpAlarm, &pb.AlarmRequest{
			Action:   pb.AlarmRequest_DEACTIVATE,
			MemberID: 3,
			Alarm:    pb.AlarmType_NOSPACE,
		}),
		mvccwire.SetQuota(0),
	} {
		r.expect(mvccwire.ErrNoSpace, put("d", 1000))
		raised := r.Summary().NoSpace
		r.expect(nil, remedy)
		if !raised || r.Summary().NoSpace {
			t.Fatalf("raised: %t, then %+v", raised, r.Summary())
		}
	}
}

func TestObserverFollowsALease(t *testing.T) {
	r := start(t, mvcc.Options{})
	var events []any
	r.store.Observe(mvcc.Observer{})
	r.store.Observe(mvcc.Observer{
		Advanced: func(g flotilla.GroupID, revision int64) {
			events = append(events, revision, r.store.Lookup(g).Summary().Keys)
		},
		Leased:     func(_ flotilla.GroupID, l mvcc.Lease) { events = append(events, l) },
		LeaseEnded: func(flotilla.GroupID, int64) { events = append(events, "expired") },
		Replaced:   func(flotilla.GroupID) { events = append(events, "replaced") },
		Ended:      func(flotilla.GroupID) { events = append(events, "ended") },
	})
	r.apply(
		grant(7),
		txn(&pb.PutRequest{Key: []byte("a"), Lease: 7}, &pb.PutRequest{Key: []byte("b"), Lease: 7}),
		put("b", 1),
	)
	r.apply(request(mvccwire.OpLeaseRenew, &pb.LeaseKeepAliveRequest{ID: 7}), mvccwire.Expire(7, 1))
	must(t, r.Restore(r.index, bytes.NewReader(r.state())))
	r.apply(mvccwire.Expire(7, 2))
	must(t, r.Close())
	if got, want := fmt.Sprint(events), "[{7 5 1} 3 2 {7 5 2} replaced expired 4 1 ended]"; got != want {
		t.Fatalf("observed %s, want %s", got, want)
	}
}

func TestLargeRangeHasEachPairInItsPlace(t *testing.T) {
	r := start(t, mvcc.Options{})
	for i := range 1500 {
		n := i * 7919 % 1500
		r.apply(put(fmt.Sprintf("%04d", n), n))
		if i == 1200 {
			must(t, r.Flush())
		}
	}
	kvs := response(t, r.query(request(mvccwire.OpRange, everything(0))), &pb.RangeResponse{}).Kvs
	for n := range 1500 {
		if string(kvs[n].Key) != fmt.Sprintf("%04d", n) || bytes.Count(kvs[n].Value, []byte("v")) != n {
			t.Fatalf("pair %d is %v", n, kvs[n])
		}
	}
}

func TestAnswersOfABatchAreBounded(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.store.LimitBatchResponses(5000)
	swap := request(mvccwire.OpPut, &pb.PutRequest{Key: []byte("a"), Value: make([]byte, 2000), PrevKv: true})
	results := r.apply(swap, swap, swap, swap, put("a", 1))
	for i, want := range []error{nil, nil, nil, mvccwire.ErrAnswerDropped, nil} {
		if a, err := mvccwire.ReadAnswer(results[i]); err != want || a.Revision != int64(i+2) {
			t.Errorf("command %d: %v at revision %d", i, err, a.Revision)
		}
	}
}
