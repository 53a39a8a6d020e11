package steward

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/raft/wire"
)

// fixedCatalog is a group 0 that only shows its view.
type fixedCatalog struct {
	Meta
	view *catalog.View
}

func (c fixedCatalog) View() *catalog.View { return c.view }

// Node 1 reaches nodes 4 and 5. Node 3 is dead, and node 2 lives behind a broken path. Node 4 never
// answers, so all depends on node 5.
func TestOnlyANodeThatNobodyReachesIsReplaced(t *testing.T) {
	type nodes = []wire.NodeID
	synctest.Test(t, func(t *testing.T) {
		v := fiveNodes()
		v.Groups[0].Settings.ReplaceAfter = 100
		var fails, died atomic.Bool
		var calls atomic.Int64
		s := New(Config{
			Self:    1,
			Meta:    fixedCatalog{view: v},
			Silence: time.Second,
			Peers:   func() map[wire.NodeID]wire.Generation { return map[wire.NodeID]wire.Generation{4: 1, 5: 1} },
			ConnectedAt: func(ctx context.Context, peer wire.NodeID) ([]wire.NodeID, error) {
				calls.Add(1)
				switch {
				case peer == 4:
					<-ctx.Done()
					return nil, ctx.Err()
				case fails.Load():
					return nodes{2, 3}, errors.New("no answer")
				case died.Load():
					return nodes{1, 4}, nil
				}
				return nodes{1, 2, 4}, nil
			},
		})
		ctx, cancel := context.WithCancel(t.Context())
		defer s.tasks.Wait()
		defer cancel()
		s.tasks.Go(func() { s.pollWitnesses(ctx) })
		after := func(seconds int) (c placement.Conditions) {
			for range seconds {
				time.Sleep(time.Second)
				c = s.observeAbsences(v, s.alive(), time.Now())
			}
			return c
		}
		wantDead := func(when string, c placement.Conditions, dead, held nodes) {
			t.Helper()
			isRight := slices.Equal(c.Absent, dead) && slices.Equal(c.Overdue, dead) && slices.Equal(c.Held(v), held)
			if !isRight || !slices.Equal(c.Down, nodes{2, 3}) {
				t.Errorf("%s: %+v, and %v are held", when, c, c.Held(v))
			}
		}

		wantDead("a peer reaches node 2", after(600), nodes{3}, nil)
		if n := calls.Load(); n > 2*60 {
			t.Errorf("%d calls in ten minutes", n)
		}

		fails.Store(true)
		if c := after(30); slices.Contains(c.Absent, 2) {
			t.Errorf("a few rounds have failed: %+v", c)
		}
		fails.Store(false)
		wantDead("the peer answers again", after(60), nodes{3}, nil)

		died.Store(true)
		wantDead("node 2 has died too", after(120), nodes{2, 3}, nodes{2, 3})
	})
}
