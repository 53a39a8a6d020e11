package etcd

import (
	"fmt"
	"net"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/util/budget"
)

func TestARequestIsClassifiedByItsKeysAndNeverItsValues(t *testing.T) {
	secret := []byte("secret")
	put := &pb.PutRequest{Key: []byte("k"), Value: secret}
	list := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b")}
	compare := []*pb.Compare{{Key: []byte("c"), TargetUnion: &pb.Compare_Value{Value: secret}}}
	inner := &pb.TxnRequest{Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: list}}}}
	for _, c := range []struct {
		kind    requestKind
		request proto.Message
		want    string // the range, and the gets, lists, writes and others
	}{
		{putKind, put, "k- 0010"},
		{rangeKind, list, "a-b 0100"},
		{txnKind, &pb.TxnRequest{Compare: compare}, "c- 1000"},
		{txnKind, &pb.TxnRequest{Compare: compare, Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}}}, "c- 0010"},
		{txnKind, &pb.TxnRequest{Compare: compare, Success: []*pb.RequestOp{{}, {Request: &pb.RequestOp_RequestTxn{RequestTxn: inner}}}}, "a-b 0100"},
		{otherKind, &pb.AuthenticateRequest{Name: "n", Password: "secret"}, "- 0001"},
	} {
		message, _ := proto.Marshal(c.request)
		var r diagnose.Request
		c.kind.classify(message, &r)
		got := fmt.Sprintf("%s-%s %d%d%d%d", r.Key, r.End, r.Gets, r.Lists, r.Writes, r.Other)
		if got != c.want {
			t.Errorf("%v: got %q, want %q", c.request, got, c.want)
		}
	}
}

// putRecording returns all that the records of clients add to a put. The clients take turns.
func putRecording(clients int) func() {
	s := &Server{cfg: Config{SlowRequest: time.Hour}}
	s.recorder = diagnose.NewRecorder(diagnose.Config{
		Memory:   budget.New(1 << 30).Account().Reservation(),
		MaxBytes: 1 << 20,
	})
	c := &call{server: s, keyspace: &keyspace{clients: s.recorder.NewTable("a")}}
	t := &countingTransport{call: c, method: methodsByName()[pb.KV_Put_FullMethodName], login: "app"}
	t.request, _ = proto.Marshal(&pb.PutRequest{Key: []byte("/registry/pods/a"), Value: make([]byte, 256)})
	var conns []*conn
	for i := range clients {
		conns = append(conns, &conn{raw: remoteConn{peer: &net.TCPAddr{IP: net.IPv4(10, 0, byte(i>>8), byte(i))}}})
	}

	var replica diagnose.ApplyClock
	turn := 0
	record := func() {
		c.conn, c.stopwatch, turn = conns[turn%clients], diagnose.Stopwatch{}, turn+1
		c.stopwatch.Start()
		c.stopwatch.Enter(diagnose.Receiving)
		c.stopwatch.Enter(diagnose.Admission)
		t.hasRequest.Store(true)
		c.stopwatch.AwaitQuorum(&replica)
		c.stopwatch.Enter(diagnose.Sending)
		timing := c.stopwatch.Timing(&replica)
		t.recordEnd(&timing, nil)
	}
	for range clients {
		record()
	}
	return record
}

func TestRecordingAPutAllocatesNothing(t *testing.T) {
	for _, clients := range []int{1, 1000} {
		if n := testing.AllocsPerRun(1000, putRecording(clients)); n != 0 {
			t.Errorf("%v allocations with %d clients", n, clients)
		}
	}
}

func BenchmarkRecordPut(b *testing.B) {
	for _, clients := range []int{1, 1000} {
		b.Run(fmt.Sprint("clients=", clients), func(b *testing.B) {
			record := putRecording(clients)
			b.ReportAllocs()
			for b.Loop() {
				record()
			}
		})
	}
}
