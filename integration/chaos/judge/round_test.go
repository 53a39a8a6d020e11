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

// wantFault checks that the first fault on b is that judge's and has the text. Without a judge, there must be none.
func wantFault(t *testing.T, b *Board, judge Name, text string) {
	t.Helper()
	faults := b.Faults()
	if judge == "" {
		if len(faults) > 0 {
			t.Errorf("a good history is rejected: %v", faults)
		}
		return
	}
	if len(faults) == 0 || faults[0].Judge != judge || !strings.Contains(faults[0].Text, text) {
		t.Fatalf("got %v, want %q with %q", faults, judge, text)
	}
	select {
	case <-b.Failed():
	default:
		t.Error("Failed is not closed")
	}
}

// wantFiles checks that the first fault on b left files with the given endings.
func wantFiles(t *testing.T, b *Board, endings ...string) {
	t.Helper()
	files := b.Faults()[0].Files
	for _, ending := range endings {
		i := slices.IndexFunc(files, func(f string) bool { return strings.HasSuffix(f, ending) })
		if i < 0 {
			t.Fatalf("no %s among the evidence of %v", ending, b.Faults()[0])
		}
		if data, err := os.ReadFile(files[i]); err != nil || len(data) == 0 {
			t.Errorf("%s has %d bytes: %v", files[i], len(data), err)
		}
	}
}

func pair(key, value string, create, mod, version int64) *mvccpb.KeyValue {
	return &mvccpb.KeyValue{Key: []byte(key), Value: []byte(value), CreateRevision: create, ModRevision: mod, Version: version}
}

func at(revision int64) *pb.ResponseHeader { return &pb.ResponseHeader{Revision: revision} }

// story is a round that a test can still change. Key a is put, put without an answer, and deleted beside a put of b.
type story struct {
	Round
	history *model.AppendableHistory
	clock   time.Duration
}

func (s *story) tick() time.Duration { s.clock++; return s.clock }

func (s *story) read(revision, header int64, kvs ...*mvccpb.KeyValue) {
	answer := &clientv3.GetResponse{Header: at(header), Kvs: kvs, Count: int64(len(kvs))}
	s.history.AppendRange("a", "z", revision, 0, false, s.tick(), s.tick(), answer, nil)
}

func (s *story) put(value string, revision int64) {
	s.history.AppendPut("a", value, s.tick(), s.tick(), &clientv3.PutResponse{Header: at(revision)}, nil)
}

func (s *story) putUnanswered(value string) {
	s.history.AppendPut("a", value, s.tick(), s.tick(), nil, context.DeadlineExceeded)
}

func goodStory() *story {
	first, second, mark := pair("a", "1", 2, 2, 1), pair("a", "2", 2, 3, 2), pair("b", "3", 4, 4, 1)
	events := func() check.Log {
		gone := &mvccpb.Event{Type: mvccpb.Event_DELETE, Kv: pair("a", "", 0, 4, 0), PrevKv: second}
		return check.Log{{Kv: first}, {Kv: second, PrevKv: first}, gone, {Kv: mark}}
	}
	e := events()
	s := &story{history: model.NewAppendableHistory(identity.NewIDProvider()), Round: Round{
		Keyspace: "k", Log: events(), Refused: []string{"refused"}, Final: &pb.RangeResponse{Header: at(4), Kvs: []*mvccpb.KeyValue{mark}},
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
	answer := &clientv3.TxnResponse{Header: at(4), Succeeded: true, Responses: []*pb.ResponseOp{
		{Response: &pb.ResponseOp_ResponseDeleteRange{ResponseDeleteRange: &pb.DeleteRangeResponse{Deleted: 1}}},
		{Response: &pb.ResponseOp_ResponsePut{ResponsePut: &pb.PutResponse{}}},
	}}
	s.history.AppendTxn([]clientv3.Cmp{clientv3.Compare(clientv3.ModRevision("a"), "=", 3)},
		[]clientv3.Op{clientv3.OpDelete("a"), clientv3.OpPut("b", "3")}, nil, s.tick(), s.tick(), answer, nil)
	s.read(2, 4, first)
	s.read(0, 4, mark)
	return s
}

func (s *story) judged(t *testing.T, limit time.Duration) *Board {
	b := NewBoard(t.TempDir())
	s.Clients = [][]porcupine.Operation{s.history.Operations()}
	b.round(s.Round, limit)
	return b
}

func TestRound(t *testing.T) {
	without := func(i int) func(*story) {
		return func(s *story) { s.Watches[0].Messages = slices.Delete(s.Watches[0].Messages, i, i+1) }
	}
	message := func(s *story, i int) *pb.WatchResponse { return s.Watches[0].Messages[i] }
	for _, c := range []struct {
		name  string
		judge Name
		text  string
		spoil func(*story)
	}{
		{"good", "", "", func(*story) {}},
		{"stale read", Linearizable, "illegal", func(s *story) { s.read(0, 3, s.Log[1].Kv) }},
		{"stale value at a fresh revision", Linearizable, "illegal", func(s *story) { s.read(0, 4, s.Log[1].Kv) }},
		{"wrong past", Linearizable, "past revision", func(s *story) { s.read(3, 4, s.Log[0].Kv) }},
		{"lost write", NothingLost, "a=lost", func(s *story) { s.put("lost", 5) }},
		{"refused write", NothingRefused, "revision 3", func(s *story) { s.Refused = []string{"2"} }},
		{"hole in the reference", Watches, "all keys", func(s *story) { s.Log = slices.Delete(s.Log, 1, 2) }},
		{"first event dropped", Watches, "Resumable", without(1)},
		{"middle event dropped", Watches, "Reliable", without(2)},
		{"last events dropped", Watches, "Reliable", without(4)},
		{"event twice", Watches, "Unique", func(s *story) { message(s, 2).Events = s.Log[:2] }},
		{"disorder", Watches, "Ordered", func(s *story) { message(s, 1).Events, message(s, 2).Events = s.Log[1:2], s.Log[:1] }},
		{"split revision", Watches, "Atomic", func(s *story) { message(s, 4).Events, message(s, 5).Events = s.Log[2:3], s.Log[3:] }},
		{"early progress", Watches, "Bookmarkable", func(s *story) { message(s, 3).Header = at(4) }},
		{"foreign key", Watches, "filter", func(s *story) { s.Watches[0].Prefix = "a" }},
		{"wrong previous value", Watches, "prevValue", func(s *story) { message(s, 2).Events[0].PrevKv = s.Log[3].Kv }},
		{"false creation", Watches, "IsCreate", func(s *story) { message(s, 2).Events[0].Kv = pair("a", "2", 3, 3, 1) }},
		{"needless cancel", Watches, "without need", func(s *story) { message(s, 5).Canceled = true }},
		{"event that the store never had", Linearizable, "undecided", func(s *story) {
			message(s, 5).Events = check.Log{{Kv: pair("a", "9", 9, 9, 1)}}
		}},
		{"no empty start", Linearizable, "undecided", func(s *story) { s.history = model.NewAppendableHistory(identity.NewIDProvider()) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := goodStory()
			c.spoil(s)
			b := s.judged(t, timeout)
			if wantFault(t, b, c.judge, c.text); c.text == "illegal" {
				wantFiles(t, b, ".json", ".html")
			} else if c.judge != "" {
				wantFiles(t, b, ".json")
			}
		})
	}
}

// TestUndecidedRoundFails gives Porcupine a stale read after so many concurrent reads that it cannot try all their orders.
func TestUndecidedRoundFails(t *testing.T) {
	s := goodStory()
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
	wantFault(t, b, Linearizable, "undecided")
}
