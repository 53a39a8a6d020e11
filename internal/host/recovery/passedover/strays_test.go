package passedover_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/host/recovery/passedover"
	"flotilla/internal/host/replica/aside"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// sweptNode is a node whose catalog can be edited, and whose keyspace files are all at fileIndex.
type sweptNode struct {
	*node
	sweeper *passedover.Sweeper
	view    *catalog.View
	snaps   *snapshotstream.Store
}

const (
	unused    = wire.GroupID(9) // the node has no log of this group
	fileIndex = 50
)

func newSweptNode(t *testing.T) *sweptNode {
	n := &sweptNode{node: newNode(t)}
	var err error
	n.view, err = catalog.Inspect(filepath.Join(n.dir, "catalog.db"), 0)
	check(t, err)
	n.snaps, err = snapshotstream.Open(snapshotstream.Config{Dir: n.dir})
	check(t, err)
	n.sweeper = &passedover.Sweeper{
		Keeper:            passedover.New(t.Context(), n.dir, n.log, func() *catalog.View { return n.view }),
		Snapshots:         n.snaps,
		CommitLog:         n.log.Commit,
		Keyspaces:         true,
		FileIndex:         func(wire.GroupID) wire.Index { return fileIndex },
		SetAsideIfForeign: func(wire.GroupID) error { return nil },
		Kept:              func(aside.Folder, []wire.GroupID) {},
		NotRemoved:        func(_ wire.GroupID, err error) { t.Error(err) },
	}
	return n
}

// sweep is the node's start, after which each group that has moved away shows a quorum.
func (n *sweptNode) sweep() error {
	moved, err := n.sweeper.SweepAll()
	for _, id := range moved {
		n.sweeper.RemoveFormerFiles(id)
	}
	return err
}

// place makes the catalog know the group unused, whose only member has joined at index.
func (n *sweptNode) place(member wire.NodeID, index wire.Index) {
	g := n.view.Groups[2]
	g.ID, g.Name, g.Voters = unused, "d", []wire.NodeID{member}
	g.Members = wire.Membership{Index: index, Voters: g.Voters}
	g.Since = []catalog.Since{{Node: member, Index: index}}
	if index == 0 {
		g.Since = nil
	}
	n.view.Groups = append(n.view.Groups, g)
	n.view.Topology.Nodes = append(n.view.Topology.Nodes, catalog.Node{ID: 2, Addr: "b:1", State: catalog.NodeListed})
}

func (n *sweptNode) addSnapshot() (path string) {
	state := snapshotstream.State{Index: fileIndex, Term: 1, Membership: wire.Membership{Voters: []wire.NodeID{1}}}
	staged, err := n.snaps.Stage(state, 0)
	check(n.t, err)
	check(n.t, staged.Seal())
	_, err = staged.Adopt(unused)
	check(n.t, err)
	listed, err := snapshotstream.ListDir(n.dir)
	check(n.t, err)
	return strings.TrimPrefix(listed[0].Path, n.dir)
}

// fateOf says where the file is that the data directory had at path.
func (n *sweptNode) fateOf(path string) string {
	var places []string
	for fate, dir := range map[string]string{"stays": n.dir, "aside": filepath.Join(n.dir, "aside/1")} {
		if _, err := os.Stat(filepath.Join(dir, path)); err == nil {
			places = append(places, fate)
		}
	}
	if len(places) == 0 {
		return "removed"
	}
	slices.Sort(places)
	return strings.Join(places, " and ")
}

func TestFileWithoutALogGoesOnlyIfTheCatalogHasOutlivedIt(t *testing.T) {
	for name, c := range map[string]struct {
		edit           func(*sweptNode)
		file, snapshot string
	}{
		"no catalog names it": {func(*sweptNode) {}, "aside", "aside"},
		"deleted": {
			func(n *sweptNode) { n.view.Groups = append(n.view.Groups, catalog.Group{ID: unused, Deleted: true}) },
			"removed", "removed",
		},
		"its tombstone is swept":  {func(n *sweptNode) { n.view.Spent = unused + 1 }, "removed", "removed"},
		"moved away":              {func(n *sweptNode) { n.place(2, fileIndex) }, "removed", "removed"},
		"moved here later":        {func(n *sweptNode) { n.place(2, fileIndex-1) }, "aside", "aside"},
		"moved away and back":     {func(n *sweptNode) { n.place(1, fileIndex+1) }, "stays", "stays"},
		"a new group has that id": {func(n *sweptNode) { n.place(1, 0) }, "aside", "aside"},
		"being imported": {
			func(n *sweptNode) { n.view.Imports = []catalog.Import{{ID: unused, Node: 1, Token: 1}} },
			"aside", "stays",
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := newSweptNode(t)
			c.edit(n)
			n.write("keyspaces/9.tree", "keys")
			check(t, n.sweep())
			if got := n.fateOf("keyspaces/9.tree"); got != c.file {
				t.Errorf("the file: %s, want %s", got, c.file)
			}

			n = newSweptNode(t)
			c.edit(n)
			path := n.addSnapshot()
			check(t, n.sweep())
			if got := n.fateOf(path); got != c.snapshot {
				t.Errorf("the snapshot: %s, want %s", got, c.snapshot)
			}
		})
	}
}

func TestFileWithALogStaysUntilARecoveryHasSkippedItsID(t *testing.T) {
	n := newSweptNode(t)
	n.append(4, fileIndex, 10)
	n.write("keyspaces/4.tree", "keys")
	n.view.Groups = n.view.Groups[:4]
	check(t, n.sweep())
	n.expectFolders(0)

	n.view.Groups[0].Recovery.FirstFree = 100
	check(t, n.sweep())
	_, hasLog := n.log.State(4)
	if got := n.fateOf("keyspaces/4.tree"); got != "aside" || hasLog {
		t.Errorf("the file: %s; the log has stayed: %v", got, hasLog)
	}
	if copied, _ := filepath.Glob(filepath.Join(n.dir, "aside/1/log/*")); len(copied) == 0 {
		t.Error("the folder lacks the log")
	}
}

func TestFileThatIsAheadOfItsLogIsKeptOnceAndStays(t *testing.T) {
	n := newSweptNode(t)
	n.append(3, fileIndex, 10)
	n.append(4, fileIndex-1, 10)
	n.write("keyspaces/3.tree", "keys")
	n.write("keyspaces/4.tree", "keys")
	check(t, errors.Join(n.sweep(), n.sweep()))
	n.expectFolders(1)
	for path, want := range map[string]string{"keyspaces/3.tree": "stays", "keyspaces/4.tree": "aside and stays"} {
		if got := n.fateOf(path); got != want {
			t.Errorf("%s: %s, want %s", path, got, want)
		}
	}
}

func TestNewReplicaWaitsUntilAStrayIsSetAside(t *testing.T) {
	n := newSweptNode(t)
	n.place(1, 0)
	paths := []string{"keyspaces/9.tree", "keyspaces/9.tree.damaged"}
	for _, path := range paths {
		n.write(path, "keys")
	}
	n.write(aside.Dir, "in the way")
	if n.sweeper.MakeWay(unused) == nil || n.sweep() == nil || n.fateOf(paths[0]) != "stays" {
		t.Fatal("the node goes on without a folder")
	}

	check(t, os.Remove(filepath.Join(n.dir, aside.Dir)))
	check(t, errors.Join(n.sweeper.MakeWay(unused), n.sweeper.MakeWay(unused)))
	n.expectFolders(1)
	for _, path := range paths {
		if got := n.fateOf(path); got != "aside" {
			t.Errorf("%s: %s", path, got)
		}
	}
}

func TestProgramWithoutKeyspacesKeepsAFolderOfThatName(t *testing.T) {
	n := newSweptNode(t)
	n.sweeper.Keyspaces = false
	n.write("keyspaces/9.tree", "the program's own")
	check(t, errors.Join(n.sweep(), n.sweeper.MakeWay(unused)))
	if got := n.fateOf("keyspaces/9.tree"); got != "stays" {
		t.Errorf("the file: %s", got)
	}
}

func TestARecoveryKeepsAFileThatWaitsForItsGroupsQuorum(t *testing.T) {
	n := newSweptNode(t)
	n.place(2, fileIndex)
	n.write("keyspaces/9.tree", "keys")
	moved, err := n.sweeper.SweepAll()
	if err != nil || !slices.Contains(moved, unused) || !n.sweeper.Keeper.WithUnusedFiles()[unused] {
		t.Fatalf("the plan of a recovery does not hear of the file: %v, %v", moved, err)
	}
	_, err = n.sweeper.Keeper.Keep(t.Context(), []passedover.Replica{{Group: unused, Fate: passedover.Ends}})
	check(t, err)
	if got := n.fateOf("keyspaces/9.tree"); got != "aside and stays" {
		t.Errorf("the file: %s", got)
	}
}
