//go:build integration

package backup_test

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/read"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/ship"
)

// timedWrite is a put that is acknowledged some seconds after the beginning, while its leader's
// clock is off by some seconds.
type timedWrite struct{ at, off int }

// forged is a backup whose changes a test has written, because nodes on simulated time all have
// one clock.
type forged struct {
	*cluster
	target *local.Target
	base   contents.Piece
	began  time.Time
	// packs, unless nil, makes ship store packs, and collects them in log order.
	packs []bucket.Object
	// damagedTo makes ship give a wrong checksum to the section that ends at this index.
	damagedTo flotilla.Index
}

// forge runs f with the backup of a stopped cluster, which has the first base of keyspace a.
func forge(t *testing.T, f func(*testing.T, *forged)) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.createBackedUp("a")
		target, err := c.nodes[1].Open(c.nodes[1].Host.View().Backup())
		check(t, err)
		defer target.Close()
		c.killAll()
		histories, err := historiesNamed(t.Context(), c.reader(), "a")
		check(t, err)
		f(t, &forged{cluster: c, target: target, base: histories[0].OfKind(records.KindBase)[0], began: time.Now()})
	})
}

func (f *forged) time(seconds int) time.Time {
	return f.began.Add(time.Duration(seconds) * time.Second)
}

// ship stores one object for each batch of writes. With released, it dates them as release 0.4
// does, whose times never fall in a section.
func (f *forged) ship(released bool, batches ...[]timedWrite) {
	e := records.Extent{
		Kind:     records.KindChanges,
		Group:    f.base.Group,
		Name:     "a",
		To:       f.base.To,
		Revision: f.base.Revision,
	}
	for _, batch := range batches {
		var commands []flotilla.Command
		var points []progress.AppliedPoint
		e.From = e.To
		for _, w := range batch {
			e.To, e.Revision = e.To+1, e.Revision+1
			stamp := f.time(w.at + w.off).UnixMilli()
			commands = append(commands, flotilla.Command{
				Index: e.To,
				Term:  1,
				Data:  mvccwire.AppendTime(put("k", "v", 0), stamp),
			})
			points = append(points, progress.AppliedPoint{Index: e.To, Revision: e.Revision, First: stamp, Last: stamp})
		}

		content := ship.EncodeChanges(&e, commands, points)
		before := (records.Change{})
		if released {
			content = nil
			for i, command := range commands {
				c := records.Change{Command: command, Time: max(points[i].Last, before.Time)}
				content, before, e.Last = records.AppendChange(content, c, before), c, c.Time
			}
		}

		fill := func(w *records.ObjectWriter) error {
			err := w.AddSmall(e, records.Ties{}, content)
			if err == nil && e.To == f.damagedTo {
				w.Index.Sections[0].Sum[0] ^= 1
			}
			return err
		}
		if f.packs == nil {
			check(f.t, f.target.PutPiece(f.t.Context(), e, fill))
			continue
		}
		key := records.PackKey(f.target.TimelineID, 1, time.Now())
		check(f.t, contents.PutObject(f.t.Context(), f.target.Bucket, key, f.target.Writer(), fill))
		stored, err := os.Stat(filepath.Join(f.source.URL, key))
		check(f.t, err)
		f.packs = append(f.packs, bucket.Object{Key: key, Size: stored.Size()})
	}
}

// sortPacks sorts packs of consecutive changes. With released, it joins them all in one object, as
// releases up to 0.6 do. With interrupted, it does not delete the packs.
func (f *forged) sortPacks(packs []bucket.Object, released, interrupted bool) {
	ctx := f.t.Context()
	spool, err := os.CreateTemp(f.Dir, "spool")
	check(f.t, err)
	defer spool.Close()
	b := &ship.Batch{Limit: ship.MaxSpoolBytes, Spool: spool}
	_, err = b.Download(ctx, f.target, packs)
	check(f.t, err)
	if released {
		check(f.t, b.Put(ctx, f.target, b.Sections[f.base.Group]))
	} else {
		check(f.t, b.Upload(ctx, f.target))
	}
	added := contents.NewInventory()
	added.Add(b.Stored...)
	check(f.t, added.Store(ctx, f.target.Bucket, f.target.TimelineID))
	if !interrupted {
		check(f.t, f.target.Bucket.Delete(ctx, b.ToDelete))
	}
}

// revisionAt returns the revision that the keyspace really had.
func (f *forged) revisionAt(writes []timedWrite, seconds int) int64 {
	return f.base.Revision +
		int64(len(slices.DeleteFunc(slices.Clone(writes), func(w timedWrite) bool { return w.at > seconds })))
}

func TestWrongClockGivesTheRightStateOrARefusal(t *testing.T) {
	const hour, day = 3600, 24 * 3600
	for name, tc := range map[string]struct {
		writes []timedWrite
		// The moments in refused must be refused with the right revision among the choices, and
		// those in restored must be restored.
		refused, restored []int
		now               int
	}{
		"ahead for seconds": {
			writes:  []timedWrite{{10, 0}, {20, hour}, {30, 0}, {31, 0}, {40, 0}, {2 * day, 0}, {2*day + 9, 0}},
			refused: []int{25, 35, 100}, restored: []int{5, 2*day + 5},
		},
		"behind for seconds": {
			writes: []timedWrite{
				{10, 0}, {2 * hour, 0}, {2*hour + 10, -hour}, {2*hour + 20, -hour}, {2*hour + 30, 0}, {2*hour + 40, 0},
			},
			refused: []int{2*hour + 5}, restored: []int{5, 2*hour + 35},
		},
		"behind to the end": {
			writes:  []timedWrite{{10, 0}, {2 * hour, 0}, {2*hour + 10, -hour}, {2*hour + 20, -hour}},
			refused: []int{2*hour + 5}, restored: []int{5, 2 * day},
		},
		"a leader that is a minute ahead": {
			writes:  []timedWrite{{10, 0}, {12, 0}, {14, 60}, {16, 60}, {18, 0}, {20, 0}, {200, 0}, {202, 0}},
			refused: []int{17, 19}, restored: []int{11, 201},
		},
		"the last write is dated in the future": {
			writes: []timedWrite{{10, 0}, {20, hour}}, now: 100, refused: []int{25}, restored: []int{5},
		},
		"ordinary skew": {
			writes:   []timedWrite{{10, 0}, {20, 2}, {21, -1}, {30, 0}, {40, -2}, {50, 0}},
			restored: []int{5, 15, 25, 35, 45, 55},
		},
	} {
		for batch, released := range map[int]bool{1: false, 2: true, 3: false, 100: true} {
			t.Run(fmt.Sprintf("%s, %d in an object", name, batch), func(t *testing.T) {
				forge(t, func(t *testing.T, f *forged) {
					f.ship(released, slices.Collect(slices.Chunk(tc.writes, batch))...)
					f.wait(time.Duration(cmp.Or(tc.now, 3*day)) * time.Second)
					f.expectMoments(tc.writes, tc.refused, tc.restored)
					f.expectVerified(len(tc.refused) > 0)
				})
			})
		}
	}
}

// The leader's clock jumps two minutes ahead, and is corrected later than a restore reads ahead.
func TestSortingHidesNoWrongClock(t *testing.T) {
	const released, current = true, false
	for name, tc := range map[string]struct {
		// corrected is the second at which the clock is right again. A pack has two writes, so the
		// times fall between two packs at 1200, and within one at 1220.
		corrected int
		// The packs before the second cut have a sorting of their own. The others are sorted once
		// for each of sorters, and only the last of these sortings is completed.
		cut     int
		sorters []bool
	}{
		"between two sections":      {1200, 1000, []bool{current}},
		"within a section":          {1220, 1000, []bool{current}},
		"within the first section":  {1220, 1200, []bool{current}},
		"repeated":                  {1200, 1000, []bool{current, current}},
		"repeated by a release":     {1200, 1000, []bool{current, released}},
		"repeated after a release":  {1200, 1000, []bool{released, current}},
		"in an object of a release": {1200, 200, []bool{released}},
	} {
		t.Run(name, func(t *testing.T) {
			forge(t, func(t *testing.T, f *forged) {
				var writes []timedWrite
				for at := 40; at < 1800; at += 20 {
					w := timedWrite{at: at}
					if 300 <= at && at < tc.corrected {
						w.off = 120
					}
					writes = append(writes, w)
				}
				f.packs = []bucket.Object{}
				f.ship(false, slices.Collect(slices.Chunk(writes, 2))...)
				f.wait(time.Hour)
				expectRefusal := func(when string) {
					got, err := f.restored("a", contents.Moment{Time: f.time(360)})
					if !errors.Is(err, read.ErrClock) {
						t.Errorf("%s: revision %d, %v; it was %d", when, got.revision, err, f.revisionAt(writes, 360))
					}
				}
				expectRefusal("before the sorting")

				early := tc.cut/40 - 1
				f.sortPacks(f.packs[:early], current, false)
				for i, sorter := range tc.sorters {
					f.sortPacks(f.packs[early:], sorter, i+1 < len(tc.sorters))
				}
				expectRefusal("after the sorting")
				f.expectMoments(writes, nil, []int{100, 3000})
				f.expectVerified(true)
			})
		})
	}
}

// The times fall between two sortings, so only the first time of the second object shows it. A base
// lies within that object, and is dated either before or after the time from which they fall.
func TestBaseHidesNoFallAtTheStartOfAnObject(t *testing.T) {
	for _, off := range []int{0, 120} {
		for _, baseAt := range []int{1260, 1500} {
			t.Run(fmt.Sprintf("off by %d, base at %d", off, baseAt), func(t *testing.T) {
				forge(t, func(t *testing.T, f *forged) {
					var writes []timedWrite
					for at := 40; at < 1800; at += 20 {
						w := timedWrite{at: at}
						if 300 <= at && at < 1200 {
							w.off = off
						}
						writes = append(writes, w)
					}
					f.packs = []bucket.Object{}
					f.ship(false, slices.Collect(slices.Chunk(writes, 2))...)
					f.wait(time.Hour)
					const early = 1200/40 - 1
					f.sortPacks(f.packs[:early], false, false)
					f.sortPacks(f.packs[early:], false, false)
					f.putBase(f.revisionAt(writes, baseAt), baseAt)

					if off == 0 {
						f.expectMoments(writes, nil, []int{100, 360, 1210, baseAt + 10, 3000})
						return
					}
					got, err := f.restored("a", contents.Moment{Time: f.time(360)})
					if !errors.Is(err, read.ErrClock) {
						t.Errorf("revision %d, %v; it was %d", got.revision, err, f.revisionAt(writes, 360))
					}
					histories, err := historiesNamed(t.Context(), f.reader(), "a")
					check(t, err)
					falls := contents.NewTimeOrder(histories[0]).Falls()
					if len(falls) != 1 || falls[0].Low != f.time(1200).UnixMilli() {
						t.Errorf("the falls are %v; want one, to second 1200", falls)
					}
					f.expectMoments(writes, nil, []int{100, 3000})
				})
			})
		}
	}
}

// putBase stores the state at a revision as a base that is dated at the given second.
func (f *forged) putBase(revision int64, second int) {
	s, err := f.reader().Restore(f.t.Context(), "a", contents.Moment{Revision: revision})
	check(f.t, err)
	defer s.Close()

	e := f.base.Extent
	e.To, e.Revision = s.Replayed().Index, s.Revision
	e.First, e.Last = f.time(second).UnixMilli(), f.time(second).UnixMilli()
	check(f.t, f.target.PutPiece(f.t.Context(), e, func(w *records.ObjectWriter) error {
		return w.Add(e, records.Ties{}, func(to io.Writer) error {
			_, err := s.WriteTo(to)
			return err
		})
	}))
}

func (f *forged) expectMoments(writes []timedWrite, refused, restored []int) {
	for _, at := range refused {
		choice := fmt.Sprintf("--revision %d", f.revisionAt(writes, at))
		got, err := f.restored("a", contents.Moment{Time: f.time(at)})
		if !errors.Is(err, read.ErrClock) ||
			!strings.Contains(err.Error(), choice) ||
			!strings.Contains(err.Error(), "clock") {
			f.t.Errorf("second %d: revision %d, %v; want a refusal that offers %s", at, got.revision, err, choice)
		}
	}

	for _, at := range restored {
		got, err := f.restored("a", contents.Moment{Time: f.time(at)})
		if err != nil || got.revision != f.revisionAt(writes, at) {
			f.t.Errorf("second %d: revision %d, %v; want %d", at, got.revision, err, f.revisionAt(writes, at))
		}
	}

	for _, w := range writes {
		got, err := f.restored("a", contents.Moment{Time: f.time(w.at)})
		if len(refused) > 0 && !errors.Is(err, read.ErrClock) && got.revision != f.revisionAt(writes, w.at) {
			f.t.Errorf("second %d: revision %d, %v; want %d or a refusal",
				w.at, got.revision, err, f.revisionAt(writes, w.at))
		}
	}

	last := f.base.Revision + int64(len(writes))
	for _, m := range []contents.Moment{{}, {Revision: last}} {
		if got, err := f.restored("a", m); err != nil || got.revision != last {
			f.t.Errorf("%+v: revision %d, %v; want %d", m, got.revision, err, last)
		}
	}
}

func (f *forged) expectVerified(outOfOrder bool) {
	check(f.t, f.reader().Verify(f.t.Context(), "a", nil, func(v read.Verdict) {
		if v.Err != nil || strings.Contains(v.Clock, "clock") != outOfOrder {
			f.t.Errorf("verify says %q, %v", v.Clock, v.Err)
		}
	}))
}

// copyPiece stores the content of a base or a snapshot again, under another extent.
func (f *forged) copyPiece(p contents.Piece, e records.Extent) {
	check(f.t, f.reader().Stored().ReadPieces(f.t.Context(), []contents.Piece{p}, func(_ records.Extent, content io.Reader) error {
		return f.target.PutPiece(f.t.Context(), e, func(w *records.ObjectWriter) error {
			return w.Add(e, records.Ties{}, func(to io.Writer) error {
				_, err := io.Copy(to, content)
				return err
			})
		})
	}))
}

func TestBaseThatIsDatedTooEarlyIsNoEarlierState(t *testing.T) {
	forge(t, func(t *testing.T, f *forged) {
		f.ship(false, []timedWrite{{100, 0}, {200, 0}})
		f.wait(time.Hour)
		s, err := f.reader().Restore(t.Context(), "a", contents.Moment{})
		check(t, err)
		defer s.Close()

		e := f.base.Extent
		e.To, e.Revision, e.First, e.Last = s.Replayed().Index, s.Revision, f.time(50).UnixMilli(), f.time(50).UnixMilli()
		check(t, f.target.PutPiece(t.Context(), e, func(w *records.ObjectWriter) error {
			return w.Add(e, records.Ties{}, func(to io.Writer) error {
				_, err := s.WriteTo(to)
				return err
			})
		}))
		f.expectMoments([]timedWrite{{100, 0}, {200, 0}}, []int{60, 150}, []int{1000})
	})
}

func TestSuccessorThatIsDatedInTheFutureHidesNothing(t *testing.T) {
	forge(t, func(t *testing.T, f *forged) {
		e := f.base.Extent
		e.Group, e.First, e.Last = e.Group+1, f.time(3600).UnixMilli(), f.time(3600).UnixMilli()
		f.copyPiece(f.base, e)
		f.wait(time.Minute)
		if got, err := f.restored("a", contents.Moment{Time: f.time(30)}); !errors.Is(err, read.ErrClock) {
			t.Errorf("revision %d of the earlier keyspace, %v", got.revision, err)
		}
	})
}

func TestClusterRestoreNamesWhatAWrongClockPutsInDoubt(t *testing.T) {
	forge(t, func(t *testing.T, f *forged) {
		f.ship(true, []timedWrite{{10, 0}, {20, 3600}, {30, 0}})
		catalogs, err := newestSnapshots(t.Context(), f.reader())
		check(t, err)
		e := catalogs[0].Extent
		for _, at := range []int{3620, 30} {
			e.To, e.First, e.Last = e.To+1, f.time(at).UnixMilli(), f.time(at).UnixMilli()
			f.copyPiece(catalogs[0], e)
		}

		f.wait(3 * time.Hour)
		made, err := readCluster(t.Context(), f.reader(), f.time(35))
		said := strings.Join(made.faults, "\n")
		if !errors.Is(err, errPartialRestore) || len(made.sums) != 1 || !strings.Contains(said, "--revision 4") ||
			!strings.Contains(said, "the list of keyspaces may be") {
			t.Errorf("%+v, %v", made, err)
		}
	})
}
