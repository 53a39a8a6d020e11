package keyspaces

import (
	"bytes"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/testutil/testenv"
	"flotilla/mvcc/etcdfile"
	"flotilla/mvcc/state"
)

func TestExportsAreBoundedAndUnreadOnesEnd(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newTempFiles(t.TempDir())
		defer f.close()
		fill := func(id flotilla.GroupID) (tickets []uint64) {
			for ticket, err := f.reserve(id); err == nil; ticket, err = f.reserve(id) {
				var empty bytes.Buffer
				state.NewWriter(&empty, state.Head{Revision: 1}).Close()
				db, err := etcdfile.FromState(t.Context(), &empty, f.dir)
				if err != nil || f.store(ticket, db) != nil {
					t.Fatal(err)
				}
				tickets = append(tickets, ticket)
			}
			return tickets
		}
		first, others := fill(100), 0
		for id := range flotilla.GroupID(maxExports) {
			others += len(fill(id))
		}

		if len(first) != maxExportsEach || len(first)+others != maxExports {
			t.Fatalf("%d exports of one keyspace, %d of others", len(first), others)
		}
		for range 3 {
			time.Sleep(exportIdleTimeout / 2)
			if f.use(first[0]) == nil {
				t.Fatal("an export that is read was given up")
			}
		}
		if f.use(first[1]) != nil || len(fill(200)) != maxExportsEach {
			t.Error("an unread export keeps its place")
		}
	})
}
