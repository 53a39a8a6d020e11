//go:build integration

package backup_test

import (
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/testutil/s3age"
	"flotilla/internal/testutil/s3test"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/read"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/ship"
)

// storeBase stores a base of keyspace a with the given revision and time, and merges the inventory.
func (c *cluster) storeBase(to *local.Target, revision int64, at time.Time) {
	ctx := c.t.Context()
	s, err := c.reader().Restore(ctx, "a", contents.Moment{Revision: revision})
	check(c.t, err)
	defer s.Close()
	ms := at.UnixMilli()
	e := records.Extent{
		Kind:     records.KindBase,
		Group:    s.Group,
		Name:     "a",
		To:       s.Replayed().Index,
		Revision: revision,
		First:    ms,
		Last:     ms,
	}
	check(c.t, to.PutPiece(ctx, e, func(w *records.ObjectWriter) error {
		return w.Add(e, records.Ties{}, s.Replayed().Machine.WriteState)
	}))
	_, err = to.MergeInventory(ctx)
	check(c.t, err)
}

func TestInventoryHidesNoWrongClock(t *testing.T) {
	const hour = 3600
	for name, tc := range map[string]struct {
		// The base is taken after the last write of before.
		before [][]timedWrite
		after  []timedWrite
		at     int
	}{
		"the times fell before the base": {
			before: [][]timedWrite{{{10, 0}, {2 * hour, 0}}, {{2*hour + 10, -hour}}, {{2*hour + 20, -hour}}},
			after:  []timedWrite{{2*hour + 30, -hour}, {2*hour + 40, -hour}},
			at:     hour + 35,
		},
		"the clock may have jumped before the base": {
			before: [][]timedWrite{{{10, 0}, {hour, 0}}, {{hour + 10, 0}}},
			after:  []timedWrite{{hour + 20, 0}, {hour + 80, 0}, {hour + 140, 0}, {hour + 150, -100}},
			at:     hour + 25,
		},
	} {
		t.Run(name, func(t *testing.T) {
			forge(t, func(t *testing.T, f *forged) {
				// The first base must leave its pack, because every reader sees the packs.
				packs, err := contents.ListPacks(t.Context(), f.target.Bucket, f.target.TimelineID)
				check(t, err)
				_, err = (&ship.Batch{Limit: 1 << 20}).Sort(t.Context(), f.target, f.Dir, packs)
				check(t, err)
				f.wait(3 * time.Hour)
				f.ship(false, append(tc.before, tc.after)...)
				revision, last := f.base.Revision, timedWrite{}
				for _, batch := range tc.before {
					revision, last = revision+int64(len(batch)), batch[len(batch)-1]
				}
				f.storeBase(f.target, revision, f.time(last.at+last.off))

				got, err := f.restored("a", contents.Moment{Time: f.time(tc.at)})
				if !errors.Is(err, read.ErrClock) {
					t.Errorf("the keyspace is restored to revision %d, %v", got.revision, err)
				}
				all, err := f.reader().Saved(t.Context(), f.time(tc.at))
				check(t, err)
				state, err := all.Groups[f.base.Group].Open(t.Context())
				check(t, err)
				defer state.Close()
				if state.Fault == "" {
					t.Error("the cluster is restored without a doubt")
				}
			})
		})
	}
}

// Keyspace a has a base in the middle of its history, so only its later moments are in the
// inventory. Its last write is still in a pack.
func TestMomentsOnBothSidesOfTheLastBase(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		a := c.create("a")
		c.create("b")
		c.configure(catalog.Backup{})
		var past []recordedState
		for i := range 4 {
			c.sort()
			past = append(past, c.apply(a, put("k", fmt.Sprint(i), 0)))
			c.wait(contents.ShipInterval)
		}
		c.storeBase(c.openTarget(), past[2].revision, past[2].time)

		for _, want := range past {
			c.expect("a", contents.Moment{Time: want.time}, want)
			c.expect("a", contents.Moment{Revision: want.revision}, want)

			r := c.reader()
			p, err := r.ClusterRestore().PlanCluster(t.Context(), want.time, nil)
			check(t, err)
			if len(p.Keyspaces) != 2 || !p.Account.FromInventory {
				t.Fatalf("the plan has the remarks %v; from the inventory: %t", p.Remarks, p.Account.FromInventory)
			}
			s, _, err := p.FurthestState(t.Context(), a)
			check(t, err)
			if s.Revision != want.revision {
				t.Errorf("the cluster is restored with revision %d, want %d", s.Revision, want.revision)
			}
			check(t, s.Close())
		}
	})
}

func TestRestoresOfAnEarlierMomentAskAsMuchAfterAYearAsAfterAMonth(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		server, to, lost := c.backUpToS3()
		g := lost[0].Group
		// The made-up history has index 0, so the window must lie well above that.
		for range 20 {
			c.apply(g, put("k", "v", 0))
		}
		var past []recordedState
		for i := range 9 {
			past = append(past, c.apply(g, put("k", fmt.Sprint(i), 0)))
			c.wait(contents.LookAhead / 2 * time.Millisecond)
			c.sort()
			if i == 0 || i == 7 {
				c.storeBase(to, past[i].revision, past[i].time)
			}
		}

		want := past[1]
		requests := func(days int) int64 {
			var n atomic.Int64
			server.Fail(s3test.Aged(s3age.Age{Days: days}).If(func(*http.Request) bool { return n.Add(1) > 0 }))
			c.expect("a", contents.Moment{Time: want.time}, want)
			c.expect("a", contents.Moment{Revision: want.revision}, want)
			p, err := thorough(c.reader()).ClusterRestore().PlanCluster(t.Context(), want.time, nil)
			check(t, err)
			s, _, err := p.FurthestState(t.Context(), g)
			check(t, err)
			defer s.Close()
			if s.Revision != want.revision || len(p.Remarks) > 0 {
				t.Errorf("the cluster is restored with revision %d and %v, want %d", s.Revision, p.Remarks, want.revision)
			}
			return n.Load()
		}
		if month, year := requests(30), requests(365); year > month {
			t.Errorf("the restores take %d requests after a month, and %d after a year", month, year)
		}
	})
}
