package etcd

import (
	"bytes"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// longestWrite records the size of the longest write.
type longestWrite struct {
	text    []byte
	longest int
}

func (w *longestWrite) Write(p []byte) (int, error) {
	w.text, w.longest = append(w.text, p...), max(w.longest, len(p))
	return len(p), nil
}

func TestLargeMessagesBecomeTheSameJSONInSlices(t *testing.T) {
	header := &pb.ResponseHeader{ClusterId: 1 << 60, Revision: 7}
	large := &mvccpb.KeyValue{
		Key:     []byte("large"),
		Value:   bytes.Repeat([]byte{0xfb, 0xff}, 100_001),
		Version: 2,
		Lease:   -3,
	}
	pairs := append(slices.Repeat([]*mvccpb.KeyValue{{Key: []byte("k"), ModRevision: 4}}, 10_000), large)
	list := &pb.RangeResponse{Header: header, Kvs: pairs, More: true, Count: 20_000}
	ops := []*pb.ResponseOp{
		{Response: &pb.ResponseOp_ResponseRange{ResponseRange: list}},
		{Response: &pb.ResponseOp_ResponsePut{ResponsePut: &pb.PutResponse{}}},
	}
	for _, m := range []proto.Message{
		list,
		&pb.TxnResponse{Header: header, Succeeded: true, Responses: ops},
		&pb.WatchResponse{
			Header:   header,
			WatchId:  3,
			Fragment: true,
			Events:   []*mvccpb.Event{{Type: mvccpb.DELETE, Kv: pairs[0], PrevKv: large}, {Kv: large}},
		},
		&pb.AuthUserListResponse{Header: header, Users: slices.Repeat([]string{`a "[user]"`, ""}, 5000)},
		&pb.LeaseTimeToLiveResponse{ID: 5, TTL: -1, Keys: slices.Repeat([][]byte{[]byte("key"), {}}, 10_000)},
	} {
		message, _ := proto.Marshal(m)
		want, err := translate(m.ProtoReflect(), message)
		must(t, err)
		for _, part := range []int{len(message), 1001} {
			var got longestWrite
			err := writeJSONOf(&got, m.ProtoReflect(), slices.Collect(slices.Chunk(message, part)))
			if err != nil || !bytes.Equal(got.text, want) || got.longest > 2*maxTranslatedBytes {
				t.Errorf("%T in parts of %d: %v, a write of %d bytes, and\n%.200s, want\n%.200s",
					m, part, err, got.longest, got.text, want)
			}
		}
	}
}
