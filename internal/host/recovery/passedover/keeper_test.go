package passedover_test

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/recovery/passedover"
	"flotilla/internal/host/replica/aside"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
)

var check = testenv.Must

// node is a data directory with group 1 of kv, and the keyspaces 2 to 4.
type node struct {
	*passedover.Keeper
	t   *testing.T
	dir string
	log *logstore.Store
}

func newNode(t *testing.T) *node {
	n := &node{t: t, dir: t.TempDir()}
	plan := bootstrap.Plan{
		Name: "test", Authority: &x509.Certificate{}, Nodes: map[wire.NodeID]string{1: "a:1"},
		Groups: 1, Replication: 1,
	}
	b := plan.Of(1)
	for i, name := range []string{"a", "b", "c"} {
		b.Groups = append(b.Groups, catalog.Group{
			ID: wire.GroupID(i + 2), Kind: catalog.KeyspaceKind, Name: name, Voters: []wire.NodeID{1},
		})
	}
	c, err := catalog.Open(filepath.Join(n.dir, "catalog.db"), catalog.Options{})
	check(t, err)
	check(t, c.Bootstrap(b))
	check(t, c.Close())
	n.log, err = logstore.Open(logstore.Options{Dir: filepath.Join(n.dir, "log"), RotateBytes: 1 << 20})
	check(t, err)
	t.Cleanup(func() { check(t, n.log.Close()) })
	check(t, bootstrap.CreateLogs(n.log, 1, c.View().Groups))
	check(t, os.Mkdir(filepath.Join(n.dir, "keyspaces"), 0o700))
	n.Keeper = passedover.New(t.Context(), n.dir, n.log, c.View)
	return n
}

// append adds count entries of size bytes to a group's log.
func (n *node) append(id wire.GroupID, count, size int) {
	s, _ := n.log.State(id)
	u := wire.LogUpdate{Group: id, SetHardState: true}
	for i := range wire.Index(count) {
		data := bytes.Repeat([]byte{byte(s.Last + 1 + i)}, size)
		u.Entries = append(u.Entries, wire.Entry{Index: s.Last + 1 + i, Term: 1, Kind: wire.EntryData, Data: data})
	}
	u.HardState = wire.HardState{Term: 1, Commit: s.Last + wire.Index(count) - 1}
	check(n.t, n.log.Commit([]wire.LogUpdate{u}))
}

// write changes a file in place, as a replica does with its headers.
func (n *node) write(path, content string) {
	check(n.t, os.WriteFile(filepath.Join(n.dir, path), []byte(content), 0o600))
}

func (n *node) keep(replicas ...passedover.Replica) passedover.Outcome {
	out, err := n.Keep(n.t.Context(), replicas)
	if err != nil {
		n.t.Error(err)
	}
	return out
}

func (n *node) expectFolders(want int) {
	n.t.Helper()
	if folders, err := aside.List(n.dir); err != nil || len(folders) != want {
		n.t.Fatalf("folders %v, %v; want %d", folders, err, want)
	}
}

func TestAFolderOutlivesWhatBecomesOfTheReplicas(t *testing.T) {
	n := newNode(t)
	n.append(2, 3, 10)
	n.append(3, 8, 1<<20) // this takes several steps
	check(t, n.log.Commit([]wire.LogUpdate{{Group: 3, CompactTo: 2}}))
	n.append(4, 1, 10)
	files := []string{"keyspaces/2.tree", "keyspaces/3.tree", "keyspaces/4.tree.damaged"}
	for _, path := range append(files, "keyspaces/4.tree") {
		n.write(path, "old")
	}
	ended, _ := n.log.State(2)
	overwritten, _ := n.log.State(3)
	out := n.keep(
		passedover.Replica{Group: 2, Fate: passedover.Ends},
		passedover.Replica{Group: 3, Fate: passedover.Overwritten},
		passedover.Replica{Group: 4},
	)
	check(t, out.Err)

	check(t, n.log.Commit([]wire.LogUpdate{{Group: 2, Drop: true}, {Group: 3, Drop: true}}))
	check(t, os.Remove(filepath.Join(n.dir, files[0])))
	n.write(files[1], "new")
	check(t, os.Remove(filepath.Join(n.dir, files[2])))

	for _, path := range files {
		if content, err := os.ReadFile(filepath.Join(out.Folder, path)); string(content) != "old" {
			t.Errorf("%s has %q: %v", path, content, err)
		}
	}
	if _, err := os.Stat(filepath.Join(out.Folder, "keyspaces/4.tree")); err == nil {
		t.Error("the file of a replica that continues is set aside")
	}
	log, err := logstore.OpenReader(filepath.Join(out.Folder, "log"), func(c logstore.Corrupted) { t.Error(c) })
	check(t, err)
	defer log.Close()
	if got := log.Groups(); len(got) != 2 {
		t.Fatalf("logs: %+v", got)
	}
	for _, want := range []wire.GroupState{ended, overwritten} {
		got, _ := log.State(want.Group)
		last, err := log.Entries(want.Group, nil, want.Last, want.Last+1, 1)
		check(t, err)
		if got.First != want.First || got.HardState != want.HardState || last[0].Data[0] != byte(want.Last) {
			t.Errorf("log %+v, want %+v", got, want)
		}
	}
	view, err := catalog.Inspect(filepath.Join(out.Folder, "catalog.db"), time.Second)
	if err != nil || view.NameOf(3) != "b" {
		t.Errorf("the catalog: %v", err)
	}
}

func TestRepeatedAndConcurrentOrdersMakeOneFolder(t *testing.T) {
	n := newNode(t)
	all := []passedover.Replica{{Group: 2, Fate: passedover.Ends}, {Group: 3, Fate: passedover.Ends}, {Group: 4}}
	n.keep(all...)
	n.expectFolders(0) // no replica has data

	n.append(2, 1, 10)
	n.append(3, 1, 10)
	var orders sync.WaitGroup
	for range 3 {
		orders.Go(func() { n.keep(all...) })
	}
	orders.Wait()
	n.keep(all[1])
	n.expectFolders(1)

	n.append(3, 1, 10)
	if out := n.keep(all...); !slices.Equal(out.Kept, []wire.GroupID{3}) {
		t.Errorf("after a further write: %+v", out)
	}
}

func TestWhatIsNotKeptIsReported(t *testing.T) {
	n := newNode(t)
	n.append(1, 3, 10)
	n.append(2, 1, 10)
	n.write(aside.Dir, "no directory")
	keyspace := passedover.Replica{Group: 2, Fate: passedover.Ends}
	if out := n.keep(keyspace); out.Err == nil || !slices.Equal(out.Failed, []wire.GroupID{2}) {
		t.Errorf("without a place for the folder: %+v", out)
	}
	check(t, os.Remove(filepath.Join(n.dir, aside.Dir)))

	// The beginning of group 1 is now only in the files of its machine.
	check(t, machinestate.OwnershipIn(n.dir).Acquire(1, machinestate.UnknownSize))
	check(t, n.log.Commit([]wire.LogUpdate{{Group: 1, CompactTo: 1}}))
	out := n.keep(passedover.Replica{Group: 1, Fate: passedover.Ends}, keyspace)
	if !slices.Equal(out.Failed, []wire.GroupID{1}) || !slices.Equal(out.Kept, []wire.GroupID{2}) {
		t.Errorf("with a machine on disk: %+v", out)
	}
	if out := n.keep(passedover.Replica{Group: 1, Fate: passedover.Overwritten}); out.Err != nil || out.Folder == "" {
		t.Errorf("with a machine that stays, and loses only the end of its log: %+v", out)
	}
}

// The log store links its files when it finds damage, but that can fail, as on a full disk. It
// removes the files themselves once the recovery has dropped the damaged log.
func TestADamagedLogIsKeptAlthoughItsLinksAreMissing(t *testing.T) {
	n := newNode(t)
	n.append(2, 3, 1000)
	n.damageEntry(2)
	links, err := filepath.Glob(filepath.Join(n.dir, "log", "*.bad"))
	check(t, err)
	for _, link := range links {
		check(t, os.Remove(link))
	}

	out := n.keep(passedover.Replica{Group: 2, Fate: passedover.Ends})
	check(t, out.Err)
	kept, err := os.ReadFile(filepath.Join(out.Folder, "log", "g-000001.db.kept"))
	check(t, err)
	if !bytes.Contains(kept, bytes.Repeat([]byte{3}, 1000)) {
		t.Error("the folder lacks the entry after the damaged one")
	}
}

// The store links a file before its journal, so a full disk can leave only the journal without one.
func TestTheJournalOfTheLastLinkedFileIsKept(t *testing.T) {
	n := newNode(t)
	n.append(2, 3, 1000)
	n.damageEntry(2)
	check(t, os.Remove(filepath.Join(n.dir, "log", "g-000001.journal.bad")))

	out := n.keep(passedover.Replica{Group: 2, Fate: passedover.Ends})
	check(t, out.Err)
	_, err := os.Stat(filepath.Join(out.Folder, "log", "g-000001.journal.kept"))
	check(t, err)
}

// A file that the log has begun after the damage has nothing of the damaged group. A link to it
// would collect the later writes of all tenants.
func TestALaterFileOfADamagedLogIsNotKept(t *testing.T) {
	n := newNode(t)
	n.append(2, 3, 1000)
	n.damageEntry(2)
	n.write("log/g-000100.db", "later")

	out := n.keep(passedover.Replica{Group: 2, Fate: passedover.Ends})
	check(t, out.Err)
	kept, err := filepath.Glob(filepath.Join(out.Folder, "log", "*.db.kept"))
	check(t, err)
	if len(kept) != 1 || filepath.Base(kept[0]) != "g-000001.db.kept" {
		t.Errorf("the folder has %v", kept)
	}
}

// damageEntry flips a bit in an entry that append has written with 1,000 bytes, and has the store
// find that.
func (n *node) damageEntry(index byte) {
	scrub := func() logstore.Scrubbed {
		scrubbed, err := n.log.Scrub(n.t.Context(), func(context.Context, int) error { return nil })
		check(n.t, err)
		return scrubbed
	}
	scrub() // this moves the entries from the journal to the file

	file, err := os.OpenFile(filepath.Join(n.dir, "log", "g-000001.db"), os.O_RDWR, 0)
	check(n.t, err)
	content, err := io.ReadAll(file)
	check(n.t, err)
	at := bytes.Index(content, bytes.Repeat([]byte{index}, 1000))
	_, err = file.WriteAt([]byte{index ^ 1}, int64(at))
	check(n.t, errors.Join(err, file.Close()))
	if len(scrub().Damaged) != 1 {
		n.t.Fatal("the scrub finds no damaged group")
	}
}
