//go:build integration

package mvcc_test

import (
	"bytes"
	"fmt"
	"slices"
	"sort"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
)

// longLease is an id whose encoding has the greatest length.
const longLease = -7

func TestKeysOnlyLeavesOutOnlyTheValues(t *testing.T) {
	const keys = 1100 // more than the first pass of a range keeps
	r := start(t, mvcc.Options{})
	batch := [][]byte{grant(1), grant(longLease)}
	for i := range keys + 3 { // the first three keys change their lease at the end
		batch = append(batch, request(mvccwire.OpPut, &pb.PutRequest{
			Key:   fmt.Appendf(nil, "%04d", i%keys),
			Value: fmt.Append(nil, i),
			Lease: []int64{1, longLease, 0}[i%3],
		}))
	}
	r.apply(batch...)

	firstOfTxn := func(answer []byte) *pb.RangeResponse {
		return response(t, answer, &pb.TxnResponse{}).Responses[0].GetResponseRange()
	}
	paths := map[string]func(q *pb.RangeRequest) *pb.RangeResponse{
		"a range": func(q *pb.RangeRequest) *pb.RangeResponse {
			return readRange(t, r.query(request(mvccwire.OpRange, q)))
		},
		"a transaction that reads": func(q *pb.RangeRequest) *pb.RangeResponse {
			return firstOfTxn(r.query(txn(q)))
		},
		"a transaction that writes": func(q *pb.RangeRequest) *pb.RangeResponse {
			return firstOfTxn(r.apply(txn(q, &pb.DeleteRangeRequest{Key: []byte("none")}))[0])
		},
		"a stream": func(q *pb.RangeRequest) *pb.RangeResponse {
			q = proto.CloneOf(q)
			q.SortOrder = pb.RangeRequest_NONE // a stream refuses other orders
			all := &pb.RangeResponse{}
			must(t, mvcc.StreamRange(request(mvccwire.OpRange, q)[1:], r.Query, func(c mvccwire.Answer, _ bool) error {
				return proto.UnmarshalOptions{Merge: true}.Unmarshal(c.Message, all)
			}))
			return all
		},
	}

	for _, q := range []*pb.RangeRequest{
		{},
		{Limit: 3},
		{Limit: 3, Revision: 4},
		{SortOrder: pb.RangeRequest_DESCEND},
		{SortOrder: pb.RangeRequest_DESCEND, SortTarget: pb.RangeRequest_MOD, Limit: 5},
		{SortTarget: pb.RangeRequest_CREATE, Limit: 3},
		{SortTarget: pb.RangeRequest_VALUE, Limit: 3},
	} {
		proto.Merge(q, everything(0))
		for path, read := range paths {
			q.KeysOnly = false
			want := read(q)
			for _, kv := range want.Kvs {
				kv.Value = nil
			}
			q.KeysOnly = true
			if got := read(q); len(got.Kvs) == 0 || !proto.Equal(got, want) {
				t.Errorf("%s of %v:\n%.200s\nwant\n%.200s", path, q, got, want)
			}
		}
	}
}

// A replica of 0.8 answers keys_only as if no key had a lease. If the leases counted towards the
// limit of the response, that replica would carry out a transaction that this one refuses.
func TestLeasesOfKeysOnlyDoNotDecideACommand(t *testing.T) {
	const fillBytes = 1 << 20
	reads := keysOnlyReads()
	fill := &pb.RangeRequest{Key: []byte("z")}
	reads = append(reads, slices.Repeat([]proto.Message{fill}, 63)...)

	// try applies a transaction whose response is pad bytes longer than that of the reads.
	try := func(r *replica, pad int, memory int64) error {
		key := []byte("zz")
		end := []proto.Message{&pb.PutRequest{Key: key, Value: make([]byte, pad)}, &pb.RangeRequest{Key: key}}
		r.index++
		command := flotilla.Command{Index: r.index, Term: 1, Data: txn(slices.Concat(reads, end)...)}
		results, err := r.ApplyMetered([]flotilla.Command{command}, &limit{bytes: memory})
		must(t, err)
		_, err = mvccwire.ReadAnswer(results[0])
		return err
	}
	prepare := func(lease int64) *replica {
		r := start(t, mvcc.Options{})
		batch := [][]byte{grant(longLease), put("z", fillBytes)}
		for _, key := range keysOfManySizes() {
			batch = append(batch, request(mvccwire.OpPut, &pb.PutRequest{Key: key, Lease: lease}))
		}
		r.apply(batch...)
		return r
	}

	// Without memory a replica only measures the response, which keeps the search quick.
	const noMemory, muchMemory = 0, 1 << 30
	plain := prepare(0)
	tooLong := sort.Search(fillBytes, func(pad int) bool {
		return try(plain, pad, noMemory) == mvccwire.ErrAnswerTooLarge
	})
	if tooLong == 0 || tooLong == fillBytes {
		t.Fatal("the search has not found the limit")
	}

	leased := prepare(longLease)
	for _, c := range []struct {
		pad    int
		memory int64
		want   error
	}{
		{tooLong - 1, noMemory, mvccwire.ErrAnswerDropped},
		{tooLong, noMemory, mvccwire.ErrAnswerTooLarge},
		{tooLong - 1, muchMemory, nil},
		{tooLong, muchMemory, mvccwire.ErrAnswerTooLarge},
	} {
		if err := try(leased, c.pad, c.memory); err != c.want {
			t.Errorf("with a pad of %d and %d bytes of memory: %v, want %v", c.pad, c.memory, err, c.want)
		}
	}
}

// keysOfManySizes returns more keys than the first pass of a range keeps. The first ones have the
// sizes at which a lease makes the length of a pair, or of a message around it, take another byte.
func keysOfManySizes() (keys [][]byte) {
	for size := 80; size < 130; size++ {
		keys = append(keys, bytes.Repeat([]byte("a"), size))
	}
	for i := range 1100 {
		keys = append(keys, fmt.Append(nil, "b", i))
	}
	return keys
}

// keysOnlyReads returns reads of keysOfManySizes, for each way in which a response is built.
func keysOnlyReads() (reads []proto.Message) {
	for _, key := range keysOfManySizes()[:50] {
		read := &pb.RangeRequest{Key: key, KeysOnly: true}
		reads = append(reads, read, &pb.TxnRequest{Success: ops(read)})
	}
	for _, q := range []*pb.RangeRequest{
		{},
		{SortOrder: pb.RangeRequest_DESCEND},
		{SortOrder: pb.RangeRequest_DESCEND, SortTarget: pb.RangeRequest_MOD, Limit: 20},
	} {
		q.Key, q.RangeEnd, q.KeysOnly = []byte("a"), []byte("c"), true
		reads = append(reads, q)
	}
	return reads
}
