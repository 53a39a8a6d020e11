package check

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla/internal/testutil/history"
)

type run struct {
	log   Log
	final *pb.RangeResponse
	watch Watch
	calls []history.Op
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

func goodRun() *run {
	first := pair("a", "1", 2, 2, 1)
	second := pair("a", "2", 2, 3, 2)
	mark := pair("mark", "4", 4, 4, 1)
	l := Log{
		{Kv: first},
		{Kv: second, PrevKv: first},
		{Type: mvccpb.Event_DELETE, Kv: pair("a", "", 0, 4, 0), PrevKv: second},
		{Kv: mark},
	}
	return &run{
		log:   slices.Clone(l),
		final: &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: 4}, Kvs: []*mvccpb.KeyValue{mark}},
		watch: Watch{
			Start: 2,
			Messages: []*pb.WatchResponse{
				{Created: true},
				{Events: l[:2]},
				{Header: &pb.ResponseHeader{Revision: 3}},
				{Events: l[2:]},
			},
		},
		calls: []history.Op{
			{Kind: history.Put, Key: "a", Value: "1", Begin: 1, End: 2, Revision: 2},
			{Kind: history.PutIfValue, Key: "a", Value: "2", IfValue: "1", Begin: 3, End: 4, Outcome: history.Unknown},
			{Kind: history.PutIfValue, Key: "a", Value: "3", IfValue: "1", Begin: 5, End: 6, Conflict: true, Found: "2", Revision: 3},
			{Kind: history.Delete, Key: "a", Value: "4", Begin: 7, End: 8, Found: "2", Revision: 4},
			{Kind: history.Get, Key: "a", Begin: 9, End: 10, Revision: 4},
			{Kind: history.Get, Key: "b", Begin: 9, End: 10, Revision: 4},
			{Kind: history.Put, Key: "b", Value: "5", Begin: 1, End: 2, Outcome: history.Unknown},
		},
	}
}

func TestChecksRejectBadRuns(t *testing.T) {
	for _, c := range []struct {
		fault, want string
		corrupt     func(*run)
	}{
		{"none", "<nil>", func(*run) {}},
		{"missing revision", "revision 4 follows 2", func(r *run) { r.log = slices.Delete(r.log, 1, 2) }},
		{"wrong previous pair", "does not follow", func(r *run) { r.log[1].PrevKv = nil }},
		{"wrong version", "does not follow", func(r *run) { r.log[1].Kv.Version++ }},
		{"lost key", "the events end at", func(r *run) { r.final.Kvs = nil }},
		{"changed key", "the events end with", func(r *run) { r.final.Kvs[0] = pair("mark", "?", 4, 4, 1) }},
		{"gap", "in place of", func(r *run) { r.watch.Messages[1].Events = r.log[1:2] }},
		{"repetition", "in place of", func(r *run) { r.watch.Messages[3].Events = r.log[1:] }},
		{"disorder", "in place of", func(r *run) { slices.Reverse(r.watch.Messages[3].Events) }},
		{"foreign key", "in place of", func(r *run) { r.watch.Prefix = "a" }},
		{"split revision", "ends at revision 4 without", func(r *run) { r.watch.Messages[3].Events = r.log[2:3] }},
		{"early progress", "ends at revision 4 without", func(r *run) { r.watch.Messages[2].Header.Revision = 4 }},
		{"falling progress", "progress falls", func(r *run) { r.watch.Messages[2].Header.Revision = 2 }},
		{"needless cancel", "without need", func(r *run) { r.watch.Messages[3] = &pb.WatchResponse{Canceled: true, CompactRevision: 2} }},
		{"lost write", "lost", func(r *run) { r.calls[6].Outcome = history.OK }},
		{"repeated write", "twice", func(r *run) { r.log[3].Kv.Value = []byte("1") }},
		{"write after a refusal", "refused", func(r *run) { r.calls[1].Outcome, r.calls[1].Conflict = history.OK, true }},
		{"stale read", "not linearizable", func(r *run) { r.calls[4].Found = "2" }},
		{"wrong branch", "not linearizable", func(r *run) { r.calls[2].IfValue = "2" }},
		{"stale revision", "revision falls", func(r *run) { r.calls[5].Revision = 3 }},
	} {
		r := goodRun()
		c.corrupt(r)
		err := errors.Join(r.log.CheckComplete(r.final), r.log.Watch(r.watch), r.log.History(r.calls))
		if !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: got %v, want %q", c.fault, err, c.want)
		}
	}
}
