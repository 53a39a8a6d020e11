package backup_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/testutil/agetest"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// threeRuns leaves the keyspace "a" as a base and three objects of changes, and returns the state
// after each of those.
func (c *cluster) threeRuns(b catalog.Backup) (past []recordedState) {
	c.startAll()
	g := c.create("a")
	c.configure(b)
	for _, value := range []string{"first secret", "second secret", "third secret"} {
		past = append(past, c.apply(g, put("k", value, 0)))
		c.wait(contents.ShipInterval)
		c.sort()
	}
	c.killAll()
	return past
}

func TestBadObjectsAreRefusedByName(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		past := c.threeRuns(catalog.Backup{})
		changes := c.files("keyspaces/a/*/changes-*")
		if len(changes) != 3 {
			t.Fatal(changes)
		}

		intact, err := os.ReadFile(changes[1])
		check(t, err)
		other, err := os.ReadFile(changes[2])
		check(t, err)
		refused := func(what string, want error, named string) {
			t.Helper()
			_, err := c.restored("a", contents.Moment{})
			_, faults := c.verify()
			if !errors.Is(err, want) ||
				!errors.Is(faults, want) ||
				!strings.Contains(err.Error(), filepath.Base(named)) {
				t.Errorf("%s: restore says %v, and verify %v", what, err, faults)
			}
		}
		for _, at := range []int{
			0, 20, len(intact) - records.TrailerBytes - 1, len(intact) - records.TrailerBytes,
			len(intact) - 6, len(intact) - 1,
		} {
			flipped := bytes.Clone(intact)
			flipped[at] ^= 1
			check(t, os.WriteFile(changes[1], flipped, 0o600))
			refused("a flipped bit", contents.ErrDamaged, changes[1])
		}

		for _, size := range []int{0, 10, len(intact) - 1} {
			check(t, os.WriteFile(changes[1], intact[:size], 0o600))
			refused("cut short", contents.ErrDamaged, changes[1])
		}

		check(t, os.WriteFile(changes[1], other, 0o600))
		refused("another object", contents.ErrForeign, changes[1])
		check(t, os.WriteFile(changes[1], sampleObject(t), 0o600))
		refused("of another cluster", contents.ErrForeign, changes[1])
		check(t, os.Remove(changes[1]))
		refused("missing", contents.ErrNoMoment, changes[2])
		c.expect("a", contents.Moment{Revision: past[0].revision}, past[0])
	})
}

func TestEncryptedBackupNeedsItsKey(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		right, err := agetest.NewIdentity()
		check(t, err)
		wrong, err := agetest.NewIdentity()
		check(t, err)
		past := c.threeRuns(catalog.Backup{Recipients: []string{right.Recipient().String()}})
		if _, err := c.restored("a", contents.Moment{}); !errors.Is(err, contents.ErrKey) {
			t.Errorf("without a key: %v", err)
		}

		file := filepath.Join(c.Dir, "key")
		c.source.IdentityFiles = []string{file}
		check(t, os.WriteFile(file, []byte(wrong.String()), 0o600))
		if _, err := c.restored("a", contents.Moment{}); !errors.Is(err, contents.ErrKey) {
			t.Errorf("with a wrong key: %v", err)
		}

		check(t, os.WriteFile(file, []byte("\ufeff# ours\r\n \""+right.String()+"\" \r\n"), 0o600))
		c.expect("a", contents.Moment{}, past[2])
		for _, name := range c.files("keyspaces/a/*/*") {
			if content, _ := os.ReadFile(name); bytes.Contains(content, []byte("secret")) {
				t.Errorf("%s can be read", name)
			}
		}
	})
}

// The restore has the last state of each keyspace, and names the one of which the backup has
// nothing.
func TestClusterRestoreNamesAKeyspaceWithoutObjects(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.create("a")
		c.create("lost")
		c.configure(catalog.Backup{})
		want := c.apply(g, put("k", "1", 0))
		c.wait(contents.ShipInterval)
		c.sort()
		c.killAll()
		check(t, os.RemoveAll(c.files("keyspaces/lost")[0]))
		for _, withInventory := range []bool{true, false} {
			if !withInventory {
				check(t, os.RemoveAll(c.files("inventory")[0]))
			}
			made, err := readCluster(t.Context(), c.reader(), time.Time{})
			if !errors.Is(err, errPartialRestore) || !strings.Contains(err.Error(), "lost") {
				t.Errorf("with the inventory: %t: %v", withInventory, err)
			}
			if len(made.sums) != 1 || made.sums["a"] != want.sum {
				t.Errorf("with the inventory: %t: the restore has other states: %v", withInventory, made.sums)
			}
		}
	})
}

var sampleExtent = records.Extent{
	Kind:     records.KindChanges,
	Group:    7,
	Name:     "a",
	From:     3,
	To:       5,
	Revision: 4,
	First:    1000,
	Last:     1200,
}

func sampleObject(t testing.TB) []byte {
	var stored bytes.Buffer
	w := records.ObjectWriter{Out: &stored, Index: records.Index{Cluster: wire.ClusterID{1}}}
	first := records.Change{Index: 4, Term: 2, Data: []byte("one"), Time: 1000}
	second := records.Change{Index: 5, Term: 2, Data: []byte("two"), Time: 1200}
	content := records.AppendChange(records.AppendChange(nil, first, records.Change{}), second, first)
	check(t, w.AddSmall(sampleExtent, records.Ties{}, content))
	check(t, w.Close())
	return stored.Bytes()
}

// changesIn reads an object of the sample's cluster.
func changesIn(stored []byte) (changes []records.Change, err error) {
	size := int64(len(stored))
	sections, err := records.ReadIndex(wire.ClusterID{1}, size, func(offset, length int64) ([]byte, error) {
		return stored[offset:][:length], nil
	})
	for _, s := range sections {
		err = errors.Join(err, records.DecodeSection(
			s.Section,
			bytes.NewReader(stored[s.Offset:]),
			nil,
			func(content io.Reader) error {
				return records.ReadChanges(content, func(c records.Change) error {
					changes = append(changes, c)
					return nil
				})
			},
		))
	}
	return changes, err
}

func TestFormatStays(t *testing.T) {
	stored, err := os.ReadFile("testdata/object-1")
	check(t, err)
	changes, err := changesIn(stored)
	got := fmt.Sprint(changes)
	if err != nil || got != "[{{4 2 [111 110 101]} 1000} {{5 2 [116 119 111]} 1200}]" {
		t.Errorf("%s, %v", got, err)
	}
	const key = "01000000000000000000000000000000/keyspaces/a/7/changes-3-5-4-1000-1200"
	if e, ok := records.ParseKey(wire.ClusterID{1}, key); !ok || e != sampleExtent {
		t.Errorf("the key is read as %+v", e)
	}
}

func FuzzObject(f *testing.F) {
	f.Add(sampleObject(f))
	f.Fuzz(func(t *testing.T, stored []byte) {
		if changes, err := changesIn(stored); err == nil && len(changes) != 2 {
			t.Errorf("an object with the right checksums has %v", changes)
		}
		// it must not panic
		_ = records.ReadChanges(bytes.NewReader(stored), func(records.Change) error { return nil })
	})
}
