package keyspaces

import (
	"log/slog"
	"reflect"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/util/guard"
	"flotilla/mvcc"
	"flotilla/mvcc/expiry"
)

func TestAPanicInTheLeaseQueueFailsOnlyItsKeyspace(t *testing.T) {
	const broken, intact flotilla.GroupID = 1, 2
	n := &Node{guard: &guard.Guard{Log: slog.New(slog.DiscardHandler)}}
	l := &leases{node: n, began: time.Now(), queue: expiry.New(), unloaded: map[flotilla.GroupID]*leaseCursor{}}
	lease := mvcc.Lease{ID: 7, TTL: 60, Stamp: 1}
	for _, g := range []flotilla.GroupID{broken, intact} {
		l.queue.Lead(g, 1, 0)
		l.leased(g, lease)
	}

	// No input makes the queue panic, so the test sets the state of the keyspace that is due first
	// to nil.
	groups := reflect.ValueOf(l.queue).Elem().FieldByName("groups")
	groups = reflect.NewAt(groups.Type(), groups.Addr().UnsafePointer()).Elem()
	groups.SetMapIndex(reflect.ValueOf(broken), reflect.Zero(groups.Type().Elem()))
	wantDue := func(g flotilla.GroupID) {
		t.Helper()
		l.began = l.began.Add(-time.Hour)
		if b, _ := l.nextBatchLocked(); b.Group != g || len(b.Leases) != 1 {
			t.Fatalf("due is %+v, want the lease of group %d", b, g)
		}
	}
	wantDue(intact)
	if r := n.guard.Records(); len(r) != 1 || r[0].Fault.Group != broken {
		t.Errorf("the panics are %+v", r)
	}

	l.began = l.began.Add(-RereadDelay)
	cursor := l.cursorsDue()[broken]
	if cursor == nil {
		t.Fatal("the leases are not read again")
	}

	l.addPage(broken, cursor, []mvcc.Lease{lease})
	if l.queue.Extend(broken, lease.ID, 1, l.now()) {
		t.Error("a lease whose expiry may be proposed was renewed in memory")
	}
	wantDue(broken)
}
