package judge

import (
	"context"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/model"

	"flotilla/integration/etcd/check"
)

// wantViolation checks that the first violation on b is that judge's and has the text. Without a
// judge, there must be none.
func wantViolation(t *testing.T, b *Board, judge Name, text string) {
	t.Helper()
	violations := b.Violations()
	if judge == "" {
		if len(violations) > 0 {
			t.Errorf("a good history is rejected: %v", violations)
		}
		return
	}
	if len(violations) == 0 || violations[0].Judge != judge || !strings.Contains(violations[0].Text, text) {
		t.Fatalf("got %v, want %q with %q", violations, judge, text)
	}
	select {
	case <-b.Failed():
	default:
		t.Error("Failed is not closed")
	}
}

// wantFiles checks that the first violation on b left files with the given endings.
func wantFiles(t *testing.T, b *Board, endings ...string) {
	t.Helper()
	files := b.Violations()[0].Files
	for _, ending := range endings {
		i := slices.IndexFunc(files, func(f string) bool { return strings.HasSuffix(f, ending) })
		if i < 0 {
			t.Fatalf("no %s among the evidence of %v", ending, b.Violations()[0])
		}
		if data, err := os.ReadFile(files[i]); err != nil || len(data) == 0 {
			t.Errorf("%s has %d bytes: %v", files[i], len(data), err)
		}
	}
}

func pair(key, value string, create, mod, version int64) *mvccpb.KeyValue {
	return &mvccpb.KeyValue{
		Key:            []byte(key),
		Value:          []byte(value),
		CreateRevision: create,
		ModRevision:    mod,
		Version:        version,
	}
}

func at(revision int64) *pb.ResponseHeader { return &pb.ResponseHeader{Revision: revision} }

// testRound is a round that a test can still change. Key a is put, put without an answer, and
// deleted beside a put of b.
type testRound struct {
	Round
	history *model.AppendableHistory
	clock   time.Duration
}

func (s *testRound) tick() time.Duration {
	s.clock++
	return s.clock
}

func (s *testRound) read(revision, header int64, kvs ...*mvccpb.KeyValue) {
	response := &clientv3.GetResponse{Header: at(header), Kvs: kvs, Count: int64(len(kvs))}
	s.history.AppendRange("a", "z", revision, 0, false, s.tick(), s.tick(), response, nil)
}

func (s *testRound) put(value string, revision int64) {
	s.history.AppendPut("a", value, s.tick(), s.tick(), &clientv3.PutResponse{Header: at(revision)}, nil)
}

func (s *testRound) putUnanswered(value string) {
	s.history.AppendPut("a", value, s.tick(), s.tick(), nil, context.DeadlineExceeded)
}

func goodRound() *testRound {
	first := pair("a", "1", 2, 2, 1)
	second := pair("a", "2", 2, 3, 2)
	mark := pair("b", "3", 4, 4, 1)
	events := func() check.Log {
		gone := &mvccpb.Event{Type: mvccpb.Event_DELETE, Kv: pair("a", "", 0, 4, 0), PrevKv: second}
		return check.Log{{Kv: first}, {Kv: second, PrevKv: first}, gone, {Kv: mark}}
	}
	e := events()
	s := &testRound{history: model.NewAppendableHistory(identity.NewIDProvider()), Round: Round{
		Keyspace: "k",
		Log:      events(),
		Refused:  []string{"refused"},
		Final:    &pb.RangeResponse{Header: at(4), Kvs: []*mvccpb.KeyValue{mark}},
		Watches: []check.Watch{{Start: 2, Messages: []*pb.WatchResponse{
			{Header: at(1), Created: true},
			{Header: at(2), Events: e[:1]},
			{Header: at(3), Events: e[1:2]},
			{Header: at(3)},
			{Header: at(4), Events: e[2:]},
			{Header: at(4)},
		}}},
	}}
	s.read(0, 1)
	s.put("1", 2)
	s.putUnanswered("2")
	for i := range 100 { // far too many to try both cases for each
		s.putUnanswered(strings.Repeat("x", 1+i%10) + strings.Repeat("y", i/10))
	}

	s.read(0, 3, second)
	response := &clientv3.TxnResponse{Header: at(4), Succeeded: true, Responses: []*pb.ResponseOp{
		{Response: &pb.ResponseOp_ResponseDeleteRange{ResponseDeleteRange: &pb.DeleteRangeResponse{Deleted: 1}}},
		{Response: &pb.ResponseOp_ResponsePut{ResponsePut: &pb.PutResponse{}}},
	}}
	s.history.AppendTxn([]clientv3.Cmp{clientv3.Compare(clientv3.ModRevision("a"), "=", 3)},
		[]clientv3.Op{clientv3.OpDelete("a"), clientv3.OpPut("b", "3")}, nil, s.tick(), s.tick(), response, nil)
	s.read(2, 4, first)
	s.read(0, 4, mark)
	return s
}

func (s *testRound) judged(t *testing.T, limit time.Duration) *Board {
	b := NewBoard(t.TempDir())
	s.Clients = [][]porcupine.Operation{s.history.Operations()}
	b.round(s.Round, limit)
	return b
}

func TestRound(t *testing.T) {
	without := func(i int) func(*testRound) {
		return func(s *testRound) { s.Watches[0].Messages = slices.Delete(s.Watches[0].Messages, i, i+1) }
	}
	message := func(s *testRound, i int) *pb.WatchResponse { return s.Watches[0].Messages[i] }
	for _, c := range []struct {
		name    string
		judge   Name
		text    string
		corrupt func(*testRound)
	}{
		{"good", "", "", func(*testRound) {}},
		{"stale read", Linearizable, "illegal", func(s *testRound) { s.read(0, 3, s.Log[1].Kv) }},
		{"stale value at a fresh revision", Linearizable, "illegal", func(s *testRound) { s.read(0, 4, s.Log[1].Kv) }},
		{"wrong past", Linearizable, "past revision", func(s *testRound) { s.read(3, 4, s.Log[0].Kv) }},
		{"lost write", NothingLost, "a=lost", func(s *testRound) { s.put("lost", 5) }},
		{"refused write", NothingRefused, "revision 3", func(s *testRound) { s.Refused = []string{"2"} }},
		{"hole in the reference", Watches, "all keys", func(s *testRound) { s.Log = slices.Delete(s.Log, 1, 2) }},
		{"first event dropped", Watches, "Resumable", without(1)},
		{"middle event dropped", Watches, "Reliable", without(2)},
		{"last events dropped", Watches, "Reliable", without(4)},
		{"event twice", Watches, "Unique", func(s *testRound) { message(s, 2).Events = s.Log[:2] }},
		{"disorder", Watches, "Ordered", func(s *testRound) { message(s, 1).Events, message(s, 2).Events = s.Log[1:2], s.Log[:1] }},
		{"split revision", Watches, "Atomic", func(s *testRound) { message(s, 4).Events, message(s, 5).Events = s.Log[2:3], s.Log[3:] }},
		{"early progress", Watches, "Bookmarkable", func(s *testRound) { message(s, 3).Header = at(4) }},
		{"foreign key", Watches, "filter", func(s *testRound) { s.Watches[0].Prefix = "a" }},
		{"wrong previous value", Watches, "prevValue", func(s *testRound) { message(s, 2).Events[0].PrevKv = s.Log[3].Kv }},
		{"false creation", Watches, "IsCreate", func(s *testRound) { message(s, 2).Events[0].Kv = pair("a", "2", 3, 3, 1) }},
		{"needless cancel", Watches, "without need", func(s *testRound) { message(s, 5).Canceled = true }},
		{"event that the store never had", Linearizable, "undecided", func(s *testRound) {
			message(s, 5).Events = check.Log{{Kv: pair("a", "9", 9, 9, 1)}}
		}},
		{"no empty start", Linearizable, "undecided", func(s *testRound) { s.history = model.NewAppendableHistory(identity.NewIDProvider()) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := goodRound()
			c.corrupt(s)
			b := s.judged(t, timeout)
			wantViolation(t, b, c.judge, c.text)
			if c.text == "illegal" {
				wantFiles(t, b, ".json", ".html")
			} else if c.judge != "" {
				wantFiles(t, b, ".json")
			}
		})
	}
}

// TestUndecidedRoundFails gives Porcupine a stale read after so many concurrent reads that it
// cannot try all their orders.
func TestUndecidedRoundFails(t *testing.T) {
	s := goodRound()
	s.read(0, 3, s.Log[1].Kv)
	ops := s.history.Operations()
	s.Clients = [][]porcupine.Operation{ops}
	for i := range 60 {
		twin := ops[len(ops)-2]
		twin.ClientId = 1000 + i
		s.Clients = append(s.Clients, []porcupine.Operation{twin})
	}
	b := NewBoard(t.TempDir())
	b.round(s.Round, 50*time.Millisecond)
	wantViolation(t, b, Linearizable, "undecided")
}
