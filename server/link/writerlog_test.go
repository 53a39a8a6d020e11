package link

import (
	"slices"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

func TestWriterLogMatchesAnswersAndEventsInAnyOrder(t *testing.T) {
	var w writerLog
	now := time.Now()
	put := func(revision int64) {
		kv := &mvccpb.KeyValue{ModRevision: revision}
		w.recordEvents([]*mvccpb.Event{{Type: mvccpb.Event_DELETE, Kv: kv}, {Kv: kv}}, now)
	}
	want := func(revisions ...int64) {
		t.Helper()
		seen := w.unmatchedSince(now, 1<<20)
		if len(seen.deletes) > 0 ||
			!slices.EqualFunc(seen.puts, revisions, func(s unmatchedWrite, r int64) bool { return s.revision == r }) {
			t.Fatalf("got %v, want the puts %v", seen, revisions)
		}
	}
	w.begin(1, now)
	put(1) // of an earlier leader
	w.recordForwarded(2)
	put(2)
	put(3)
	w.recordForwarded(3)
	put(3) // after a reconnection
	want()
	put(4)
	want(4)
	for i := range int64(maxUnmatched) {
		put(5 + i)
	}

	for i := range int64(maxUnmatched) {
		w.recordForwarded(5 + i)
	}
	want(4)
}
