//go:build integration

package backup_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"slices"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/testutil/admintest"
	"flotilla/raft/wire"
	"flotilla/server/backup"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/read"
	"flotilla/server/backup/internal/timeline"
	"flotilla/server/keyspaces"
)

// beginRestore restores the keyspace "source" under the name "a", and calls beforeSwap when the
// successor has its id but not its name. It returns the successor, which then takes the name from
// whichever group has it.
func (c *cluster) beginRestore(beforeSwap func()) (successor wire.GroupID) {
	c.t.Helper()
	source, err := c.reader().Restore(c.t.Context(), "source", contents.Moment{})
	check(c.t, err)
	defer source.Close()
	var state bytes.Buffer
	_, err = source.WriteTo(&state)
	check(c.t, err)

	host, swapped := c.nodes[1].Host, errors.New("the test has swapped the names")
	swapNames := func(_ context.Context, _, id wire.GroupID) error {
		successor = id
		beforeSwap()
		old, _ := host.View().Keyspace("a")
		swap := catalog.Swap{ID: id, Old: old, Name: "a", OldName: "a" + catalog.ReplacedSuffix(old)}
		swap.Until = time.Now().Add(time.Hour).Unix()
		_, err := c.probe.ProposeMeta(c.t.Context(), swap.Append(nil))
		check(c.t, err)
		return swapped
	}
	replacement := keyspaces.Replacement{Name: "a", State: &state, Old: new(wire.GroupID), Confirm: swapNames}
	_, _, err = admintest.Of(host).Lifecycle.Replace(c.t.Context(), replacement)
	if !errors.Is(err, swapped) {
		c.t.Fatal(err)
	}
	return successor
}

func (c *cluster) delete(name string) {
	c.t.Helper()
	check(c.t, c.nodes[1].Host.Admin().DeleteKeyspace(c.t.Context(), name))
	c.wait(2 * contents.ShipInterval)
}

func TestNameBelongsToTheGroupThatHasGotItLast(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		ctx := t.Context()
		c.createBackedUp("source")
		var stray wire.GroupID
		var early recordedState
		successor := c.beginRestore(func() {
			stray = c.create("a")
			c.wait(contents.ShipInterval)
			early = c.putAndShip(stray, "stray")
		})
		c.wait(contents.ShipInterval)
		want := c.putAndShip(successor, "later")

		expect := func() {
			t.Helper()
			c.expect("a", contents.Moment{}, want)
			c.expect("a", contents.Moment{Time: want.time}, want)
			c.expect("a", contents.Moment{Time: early.time}, early)
			_, err := c.reader().Terms(ctx, "a", successor)
			check(t, err)
			check(t, c.reader().VerifyLatest(ctx, "a", nil, func(v read.Verdict) {
				if v.Err != nil || v.Group != successor {
					t.Errorf("the latest state is group %d, want %d: %v", v.Group, successor, v.Err)
				}
			}))
			groups, err := c.reader().Groups(ctx, "a")
			if err != nil || !slices.Equal(groups, []wire.GroupID{stray, successor}) {
				t.Errorf("the holders are %v, want %d and %d: %v", groups, stray, successor, err)
			}
			if w, _, err := c.reader().LastWritten(ctx, "a"); err != nil || w.Group != successor {
				t.Errorf("the last keyspace with data is %+v: %v", w, err)
			}
		}
		expect()
		copies := []ops.BackupCopy{{Name: "a", Group: stray}, {Name: "a", Group: successor}}
		problems := c.reader().RestoreCopies(ctx, copies, func(int, *backup.State, int64) error { return nil })
		check(t, errors.Join(problems...))

		c.delete("a")
		expect()
		c.delete("a" + catalog.ReplacedSuffix(stray))
		c.sort()
		expect()

		// The catalogs decide against a clock that has dated the first owner too late.
		a, err := c.reader().Stored().ReadAccount(ctx, contents.Question{Names: []string{"a"}})
		check(t, err)
		for i := range a.Histories[0].Pieces {
			a.Histories[0].Pieces[i].First += contents.DayMillis
		}
		check(t, a.SortByOwner(ctx, a.Histories))
		if last := a.Histories[1].ID().Group; last != successor {
			t.Errorf("with a wrong clock, group %d is the last holder", last)
		}

		// Without any catalog, the times decide.
		check(t, os.RemoveAll(c.files("groups/0")[0]))
		c.expect("a", contents.Moment{}, want)
	})
}

// The cluster is lost, or only its group 0, before the catalog with the swap is saved.
func TestSwapThatTheCatalogLacksIsFound(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.createBackedUp("source")
		var before *catalog.View
		var saved []string
		successor := c.beginRestore(func() {
			c.putAndShip(c.create("a"), "stray")
			before, saved = c.nodes[1].Host.View(), c.files("groups/0/*")
		})
		c.wait(contents.ShipInterval)
		want := c.putAndShip(successor, "later")

		to := c.openTarget()
		ends := &timeline.Ends{Reader: to.Reader(), ByName: map[string][]contents.GroupEnd{}}
		ends.Forks = []catalog.Fork{{Shared: before.Applied, FirstFree: wire.MaxNumber}}
		check(t, ends.List(t.Context(), before, nil))
		lost := (&timeline.Comparison{View: before, Timelines: []*timeline.Ends{ends}}).LostKeyspaces()
		if len(lost) != 1 || lost[0].Group != successor {
			t.Errorf("a recovery finds %+v, want group %d", lost, successor)
		}

		c.killAll()
		for _, file := range c.files("groups/0/*") {
			if !slices.Contains(saved, file) {
				check(t, os.Remove(file))
			}
		}
		c.expect("a", contents.Moment{}, want)
		all, err := c.reader().Saved(t.Context(), time.Time{})
		check(t, err)
		if g := all.Groups[successor]; g.NewName != "a" || g.Open == nil {
			t.Errorf("a restore of the cluster is offered %+v", g)
		}
	})
}

// After its successor is purged, a replaced keyspace is the last of its name. A restore of the
// latest state does not read it, so its loss must not fail the verification of that state.
func TestReplacedKeyspaceIsNoPartOfTheLatestState(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.createBackedUp("source")
		replaced := c.createBackedUp("a")
		c.beginRestore(func() {})
		c.wait(2 * contents.ShipInterval)

		a, err := c.reader().Stored().ReadAccount(t.Context(), contents.Question{Names: []string{"a"}})
		check(t, err)
		if len(a.Histories) != 2 || a.Histories[0].ID().Group != replaced {
			t.Fatalf("the name has %d histories", len(a.Histories))
		}
		a.Histories = a.Histories[:1]
		if got := (&read.Verification{Latest: true}).HistoriesToVerify(a, "a"); len(got) > 0 {
			t.Error("the replaced keyspace is verified as a part of the latest state")
		}
		if got := (&read.Verification{Latest: true, Name: "a"}).HistoriesToVerify(a, "a"); len(got) != 1 {
			t.Error("the replaced keyspace is not verified although it is asked for by name")
		}
	})
}
