package load

import (
	"errors"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func TestOnlyReadsOfAFormerKeyspaceAreNotJudged(t *testing.T) {
	source, standby := Node{ID: 1}, Node{ID: 2}
	fenced, other, successor := &pb.ResponseHeader{ClusterId: 10}, &pb.ResponseHeader{ClusterId: 20}, &pb.ResponseHeader{ClusterId: 30}
	read := &pb.ResponseOp{Response: &pb.ResponseOp_ResponseRange{ResponseRange: &pb.RangeResponse{}}}
	write := &pb.ResponseOp{Response: &pb.ResponseOp_ResponsePut{ResponsePut: &pb.PutResponse{}}}

	counted := 0
	f := formerKeyspaces{onRead: func() { counted++ }}
	err := errors.Join(
		f.check(source, &pb.RangeResponse{Header: fenced}),
		f.check(standby, &pb.RangeResponse{Header: other}),
	)
	if err != nil {
		t.Fatalf("before any switch: %v", err)
	}
	f.add([]Node{source})

	for _, c := range []struct {
		name  string
		at    Node
		reply any
		want  error
	}{
		{"a read of the former keyspace", source, &pb.RangeResponse{Header: fenced}, errFormerKeyspace},
		{"its transaction that reads", source, &pb.TxnResponse{Header: fenced, Responses: []*pb.ResponseOp{read}}, errFormerKeyspace},
		{"its transaction that writes", source, &pb.TxnResponse{Header: fenced, Responses: []*pb.ResponseOp{read, write}}, nil},
		{"its write", source, &pb.PutResponse{Header: fenced}, nil},
		{"a read of its successor", source, &pb.RangeResponse{Header: successor}, nil},
		{"a read at the other site", standby, &pb.RangeResponse{Header: other}, nil},
	} {
		if got := f.check(c.at, c.reply); !errors.Is(got, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
	if counted != 2 {
		t.Errorf("%d reads are counted, want 2", counted)
	}
}
