package catalog

import (
	"errors"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

func wantReopened(t *testing.T, c *Catalog, path string) {
	t.Helper()
	must(t, c.Close())
	if got, err := openPath(t, path); err != nil || !reflect.DeepEqual(got, c.View()) {
		t.Fatalf("the file differs from the view: %v", err)
	}
}

func TestOnlyChangedGroupsAreWritten(t *testing.T) {
	c, path := bootstrapped(t)
	apply(t, c, 1, slices.Repeat([]Change{CreateGroup{Voters: nodes(1)}}, 5000)...)
	was, before := c.View(), c.mu.db.Stats()
	digest := was.Digest()
	apply(t, c, 1, DeleteGroup{ID: 77}, PlaceGroup{ID: 4000, Voters: nodes(2)})
	after := c.mu.db.Stats()
	if pages := after.TxStats.GetPageCount() - before.TxStats.GetPageCount(); pages > 12 {
		t.Errorf("two of 5000 groups changed, and %d pages were written", pages)
	}
	if was.Digest() != digest {
		t.Error("an earlier view has changed")
	}
	wantReopened(t, c, path)
}

// A field that equal overlooked would never reach the disk.
func TestEveryFieldOfAGroupIsCompared(t *testing.T) {
	members, since := wire.Membership{Index: 1}, []Since{{1, 1}}
	full := reflect.ValueOf(Group{
		1, "k", nodes(1), nodes(1), 1, members, members, since, nodes(1), since, true, "name", true,
		Access{Open: true},
		GroupSettings{Replication: 5},
		1,
		Backup{To: "/b"},
		"was",
		Recovery{Index: 1},
		[]Missing{{Name: "backup"}},
		1,
		Standby{HistoryHash: 1},
		level.Machine{Required: 1},
		2,
		[]FormerBackup{{To: "/a"}},
		Tenure{Next: 1},
		1,
		[]uint64{1},
		1,
		[]Follower{{HistoryHash: 1}},
		"plain",
		1,
		1,
	})
	for i := range full.NumField() {
		var g Group
		reflect.ValueOf(&g).Elem().Field(i).Set(full.Field(i))
		if g.equal(&Group{}) {
			t.Errorf("%s is not compared", full.Type().Field(i).Name)
		}
	}
}

// Neither a failed change nor Inspect converts the file. TestFormat3Bytes pins the bytes that this
// test writes.
func TestFormat3IsConverted(t *testing.T) {
	old := testBootstrap().viewForTest()
	path := filepath.Join(t.TempDir(), "catalog.db")
	db, err := bbolt.Open(path, 0o600, nil)
	must(t, err)
	must(t, db.Update(func(tx *bbolt.Tx) error { return stateRecords(&old).store(tx, nil) }))
	must(t, db.Close())
	cut := open(t, path, Options{beforeCommit: func() error { return errors.New("cut off") }})
	if _, err := cut.NextIncarnation(); !errors.Is(err, ErrFenced) {
		t.Fatalf("a conversion that is cut off: %v", err)
	}

	must(t, cut.Close())
	if v, err := Inspect(path, time.Second); err != nil || v.Digest() != old.Digest() {
		t.Fatalf("inspected %+v: %v", v, err)
	}

	c := open(t, path, Options{})
	for _, format := range []uint64{3, 4} {
		v := c.View()
		if v.Format != format || v.Digest() != old.Digest() || v.Identity != old.Identity || v.Applied != old.Applied {
			t.Fatalf("want format %d and the old state: %+v", format, v)
		}
		_, err = c.NextIncarnation()
		must(t, err)
	}
	wantReopened(t, c, path)
}

func TestGroupsOfDifferentTimes(t *testing.T) {
	file, s := catalogFile(t)
	put := func(g Group) func(*bbolt.Tx) error {
		return func(tx *bbolt.Tx) error {
			return tx.Bucket(tableBucket).Put([]byte(groupKey(g.ID)), frame(groupKey(g.ID), codec.Marshal(&g)))
		}
	}
	other := s.Groups[1]
	other.Leader = 2
	for name, change := range map[string]func(*bbolt.Tx) error{
		"outdated": put(other),
		"extra":    put(Group{ID: 9, Deleted: true}),
		"lost":     func(tx *bbolt.Tx) error { return tx.Bucket(tableBucket).Delete([]byte("group 0000000000000002")) },
		"all lost": func(tx *bbolt.Tx) error { return tx.DeleteBucket(tableBucket) },
	} {
		_, err := openImage(t, edit(t, file, func(b *bbolt.Bucket) { must(t, change(b.Tx())) }))
		if !isCorruption(err) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// New groups extend the table in place. A branch off the same view must not write to it.
func TestNewGroupsShareTheTable(t *testing.T) {
	c, path := bootstrapped(t)
	copies := 0
	for range 30 {
		was := c.View()
		apply(t, c, 1, CreateGroup{Voters: nodes(1)})
		if !startsWithInMemory(c.View().Groups, was.Groups) {
			copies++
		}
		_, _, err := was.After(was.Applied+1, []Command{{
			Index: was.Applied + 1,
			Data:  CreateGroup{Voters: nodes(2)}.Append(nil),
		}})
		must(t, err)
	}

	was := c.View()
	apply(t, c, 1, CreateGroup{Voters: nodes(1)}, DeleteGroup{ID: 5}, CreateGroup{Voters: nodes(1)})
	if copies > 5 || was.Groups[5].Deleted {
		t.Errorf("%d copies; an earlier view has %+v", copies, was.Groups[5])
	}
	wantReopened(t, c, path)
}
