package keyspaces

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/internal/format/state"
	"flotilla/internal/testutil/testenv"
	"flotilla/mvcc/etcdfile"
)

func TestExportsAreBoundedAndUnreadOnesEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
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
			if f.use(chunkRequest{Ticket: first[0]}) == nil {
				t.Fatal("an export that is read was given up")
			}
		}
		if f.use(chunkRequest{Ticket: first[1]}) != nil || len(fill(200)) != maxExportsEach {
			t.Error("an unread export keeps its place")
		}
	})
}

// chunksOf answers the calls for chunks from f, as its node would.
type chunksOf struct{ f *tempFiles }

func (c chunksOf) Call(ctx context.Context, from flotilla.NodeID, _ string, request []byte) ([]byte, error) {
	q, err := exportChunkService.Request.Decode(request)
	if err != nil {
		return nil, err
	}
	return c.f.serveChunk(ctx, from, q)
}

func TestPausedExportKeepsItsFileUntilAnotherNeedsThePlace(t *testing.T) {
	for name, c := range map[string]struct {
		pause time.Duration
		// rivals is how many exports of the same keyspace ask for a place at the end of the pause.
		rivals, admitted int
		kept             bool
	}{
		"a long pause":               {50 * time.Minute, 1, 1, true},
		"an endless pause":           {maxExportPause + 2*exportIdleTimeout, 0, 0, false},
		"a short pause under demand": {exportIdleTimeout / 2, 2, 1, true},
		"a long pause under demand":  {2 * exportIdleTimeout, 3, 2, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newTempFiles(t.TempDir())
				defer f.close()
				var empty bytes.Buffer
				state.NewWriter(&empty, state.Head{Revision: 1}).Close()
				db, err := etcdfile.FromState(t.Context(), &empty, f.dir)
				testenv.NoError(t, err)
				ticket, err := f.reserve(1)
				testenv.NoError(t, errors.Join(err, f.store(ticket, db)))

				s := &Snapshot{Size: db.Size(), host: chunksOf{f}, ticket: ticket}
				enough := errors.New("enough")
				err = s.Send(t.Context(), func([]byte) error {
					time.Sleep(c.pause)
					admitted := 0
					for range c.rivals {
						if _, err := f.reserve(1); err == nil {
							admitted++
						}
					}
					kept := f.use(chunkRequest{Ticket: ticket}) != nil
					if admitted != c.admitted || kept != c.kept {
						t.Errorf("%d rivals were admitted, and the file is kept: %v", admitted, kept)
					}
					return enough
				})
				if err != enough {
					t.Error(err)
				}
			})
		})
	}
}
