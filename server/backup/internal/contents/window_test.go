//go:build integration

package contents

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// agedFolder is the folder of a busy keyspace, as far as listings show it.
type agedFolder struct {
	*pagedBucket
	history History
}

// newAgedFolder makes changes for each half hour up to now, with as many commands as step returns.
// A base lies within every 100th of them.
func newAgedFolder(days int, step func() wire.Index) *agedFolder {
	const halfHour = DayMillis / 48
	f := &agedFolder{pagedBucket: new(pagedBucket)}
	add := func(k records.Kind, from, to wire.Index, first, last int64) {
		p := Piece{
			Kind:     k,
			Group:    7,
			Name:     "a",
			From:     from,
			To:       to,
			Revision: int64(to),
			First:    first,
			Last:     last,
		}
		p.Object.Key = p.Key(wire.ClusterID{})
		f.history.Pieces = append(f.history.Pieces, p)
		f.keys = append(f.keys, p.Object.Key)
	}
	index, at := wire.Index(1), time.Now().UnixMilli()-int64(days)*DayMillis
	for i := range days * 48 {
		next := index + step()
		if i%100 == 0 {
			add(records.KindBase, 0, (index+next)/2, at+halfHour/2, at+halfHour/2)
		}
		add(records.KindChanges, index, next, at+1, at+halfHour)
		index, at = next, at+halfHour
	}
	slices.Sort(f.keys)
	return f
}

// restoreReads describes the objects that a restore to m replays, or its error.
func restoreReads(histories []*History, m Moment) string {
	c, err := ChooseChain(histories, m)
	if err != nil {
		return err.Error()
	}
	var keys []string
	for _, p := range c.PiecesUpTo(m) {
		keys = append(keys, p.Object.Key)
	}
	return fmt.Sprint(keys)
}

// expectAsListed checks that a restore to m reads what it would after a listing of the whole
// folder. It returns the number of pages that were listed.
func (f *agedFolder) expectAsListed(t *testing.T, m Moment) int64 {
	t.Helper()
	v := NewInventory()
	v.Add(f.history.Pieces...)
	v.Trim(f.history.ID())
	known := []*History{{v.Pieces(wire.ClusterID{}, f.history.ID())}}

	f.pages.Store(0)
	found, err := (&Reader{Bucket: f}).listFor(t.Context(), known, m)
	testenv.Must(t, err)
	if got, want := restoreReads(found, m), restoreReads([]*History{&f.history}, m); got != want {
		t.Fatalf("a restore to %v reads\n%s\nwant\n%s", m, got, want)
	}
	return f.pages.Load()
}

func TestEarlierMomentTakesFewPagesAtAnyAge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, days := range []int{30, 365} {
			f := newAgedFolder(days, func() wire.Index { return 540 })
			last := f.history.Pieces[len(f.history.Pieces)-1]
			for _, m := range []Moment{{Time: time.Now().AddDate(0, 0, -10)}, {Revision: last.Revision - 250_000}} {
				// The whole folder has 18 pages after a year.
				if pages := f.expectAsListed(t, m); pages > 6 {
					t.Errorf("after %d days, %v takes %d pages", days, m, pages)
				}
			}
		}
	})
}

func TestWindowHasWhatAListingHas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(1, 2))
		// A burst around every third base makes changes that begin long before that base, so the
		// first prefixes miss them.
		made := 0
		f := newAgedFolder(22, func() wire.Index {
			made++
			if made%300 == 1 {
				return 1_000_000
			}
			return 2 << random.IntN(5)
		})
		// Some objects are lost.
		f.history.Pieces = slices.DeleteFunc(f.history.Pieces, func(Piece) bool { return random.IntN(400) == 0 })
		f.keys = nil
		for _, p := range f.history.Pieces {
			f.keys = append(f.keys, p.Object.Key)
		}
		slices.Sort(f.keys)

		for _, base := range f.history.OfKind(records.KindBase) {
			for _, off := range []int64{-1, 1} {
				f.expectAsListed(t, Moment{Time: TimeAt(base.Last + off)})
				f.expectAsListed(t, Moment{Revision: base.Revision + off})
			}
			f.expectAsListed(t, Moment{Revision: base.Revision})
		}
	})
}
