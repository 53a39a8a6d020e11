//go:build integration

package crossings

import (
	"fmt"
	"io"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/operator/clusterrestore"
	"flotilla/raft/wire"
	"flotilla/salvage"
)

// embedderTally counts what the embedder's groups and their readers have met in all seeds.
type embedderTally map[string]int

// These are the keys of an embedderTally. The first two are followed by a kind.
const (
	namedRecovered      = "named groups recovered: "
	namedRestored       = "named groups restored: "
	withoutReplica      = "groups of which no replica was left"
	nameUsedAgain       = "names that got another group"
	createdAfterRestore = "groups created after a restore"
	recoveredWithReader = "readers across a recovery"
	recoveryLostSeen    = "readers across a recovery that lost what they had seen"
	restoredWithReader  = "readers across a restore"
	restoreLostSeen     = "readers across a restore that lost what they had seen"
	readerEqual         = "readers found equal to their group"
	readerMoved         = "readers moved"
	readerCompacted     = "readers that got ErrCompacted"
	readerOfNextGroup   = "cursors refused by a name's next group"
)

// report logs the counts, and fails the run if one of those that are due is 0.
func (c embedderTally) report(t *testing.T, due ...string) {
	var lines strings.Builder
	for _, what := range slices.Sorted(maps.Keys(c)) {
		fmt.Fprintf(&lines, "\n%6d %s", c[what], what)
	}
	t.Log("the embedder has met:", &lines)
	for _, what := range due {
		if c[what] == 0 && !t.Failed() {
			t.Errorf("no seed has had %s", what)
		}
	}
}

// forgetMovedReplicas drops the record of the replicas that have left a node which is up.
func (w *crossing) forgetMovedReplicas() {
	for _, node := range w.in(up) {
		host := w.cluster.Node(node).Host
		w.machines.forget(w.dirs[node], func(id flotilla.GroupID) bool {
			entry, _ := host.View().FindGroup(id)
			return !hasReplica(host, id) && !entry.Hosted(node)
		})
	}
}

// addOwnSurvivors adds to r what the nodes that are up have of the embedder's groups.
func (w *crossing) addOwnSurvivors(r *remains) {
	w.forgetMovedReplicas()
	r.commands, r.keptQuorum = map[flotilla.GroupID][]string{}, map[flotilla.GroupID]bool{}
	for _, node := range w.in(up) {
		for id, commands := range w.machines.appliedAt(w.dirs[node]) {
			if len(commands) > len(r.commands[id]) {
				r.commands[id] = commands
			}
		}
	}
	for _, g := range w.workingOwnGroups() {
		r.keptQuorum[g.id] = true
	}
}

func (w *crossing) isOwnGroup(id flotilla.GroupID) bool { return w.everGroups[id] != nil }

// groupProblems has what a recovery has said of each group that it has not brought back.
type groupProblems map[flotilla.GroupID]string

// giveUpOwnGroups deletes the embedder's groups that a recovery has not brought back. It ends the
// seed if a survivor has applied any command of one.
func (w *crossing) giveUpOwnGroups(problems groupProblems, left remains) {
	for _, id := range slices.Sorted(maps.Keys(problems)) {
		if commands := left.commands[id]; len(commands) > 0 {
			w.failf("a survivor has applied %v of %v, which is not back: %s", commands, w.everGroups[id], problems[id])
		}
		w.note("(group %d is deleted)", id)
		w.seenOfEmbedder[withoutReplica]++
		w.eventually(time.Second, func() error { return w.operator().ForceDeleteGroup(w.ctx(), id) })
		delete(w.ownGroups, id)
	}
	if len(problems) > 0 {
		w.awaitCatalog()
	}
}

// accountEmbedder checks that each of the embedder's groups has come back from a recovery or a
// restore with all that was left of it. It then takes the losses into the model.
func (w *crossing) accountEmbedder(left remains, isRestore bool) {
	w.checkIDs()
	w.hasRestoredIDs = w.hasRestoredIDs || isRestore
	var found map[flotilla.GroupID][]string
	w.eventually(time.Second, func() (err error) {
		found, err = w.readOwnGroups()
		return err
	})

	before := w.ownGroups
	w.ownGroups = map[flotilla.GroupID]*ownGroup{}
	for _, id := range slices.Sorted(maps.Keys(found)) {
		// A catalog that has gone back can have a group that was deleted since.
		g := w.everGroups[id]
		w.ownGroups[id] = g
		w.accountOwnGroup(g, found[id], left, isRestore)
		w.accountSubscribers(g, left, isRestore)
	}
	for id, commands := range left.commands {
		// The survivors' log may have had a deletion that they had yet to apply, unlike an archive.
		if w.ownGroups[id] == nil && (before[id] != nil || left.isArchive) {
			w.failf("%v of %v were left, and the group is gone", commands, w.everGroups[id])
		}
	}
}

// readOwnGroups returns the states of those groups in the catalog that are the embedder's. It fails
// for one that an interrupted deletion has closed, until its replicas have finished that.
func (w *crossing) readOwnGroups() (map[flotilla.GroupID][]string, error) {
	found := map[flotilla.GroupID][]string{}
	for entry := range w.view().Live() {
		if !slices.Contains(ownKinds, entry.Kind) {
			continue
		}
		if !w.isOwnGroup(entry.ID) {
			w.failf("nobody has created group %d of the kind %s", entry.ID, entry.Kind)
		}
		commands, err := w.readOwnGroup(entry.ID)
		if err != nil {
			return nil, err
		}
		found[entry.ID] = commands
	}
	return found, nil
}

// accountOwnGroup is accountEmbedder for one group, which has these commands now.
func (w *crossing) accountOwnGroup(g *ownGroup, commands []string, left remains, isRestore bool) {
	w.checkOrder(g, commands, "the group")
	if !hasPrefix(commands, left.commands[g.id]) {
		w.failf("%v of %v were left, but it has come back with %v", left.commands[g.id], g, commands)
	}
	if left.keptQuorum[g.id] {
		if err := g.compare(commands, math.MaxUint64); err != nil {
			w.failf("%v has kept its quorum, but %v", g, err)
		}
	}

	entry, _ := w.view().FindGroup(g.id)
	if replicas := int(entry.Settings.Replication); !slices.Contains(g.replicas, replicas) {
		w.failf("%v has come back with Replicas %d, after %v", g, replicas, g.replicas)
	} else {
		g.replicas = append(g.replicas, replicas) // the catalog may have lost the last change
	}

	// The indexes may have changed, so no file is held to these commands.
	g.history, g.sent = commands, slices.Clone(commands)
	clear(g.acknowledged)
	for _, c := range commands {
		g.acknowledged[c] = math.MaxUint64
	}

	if g.name != "" && isRestore {
		w.seenOfEmbedder[namedRestored+g.kind]++
	} else if g.name != "" && !left.keptQuorum[g.id] {
		w.seenOfEmbedder[namedRecovered+g.kind]++
	}
}

// salvaged does for data directories what only the embedder's program can do: it saves them with
// the machines' files in an archive. It returns what to give to a restore of the cluster.
func (w *crossing) salvaged(dirs []string) []string {
	if !w.embeds() {
		return dirs
	}
	scratch := w.t.TempDir()
	builtIn := &clusterrestore.Machines{Parent: scratch}
	defer builtIn.Discard()
	cfg := salvage.Config{Dirs: dirs, Archive: filepath.Join(scratch, "salvaged"), AcceptLoss: true, AcceptEmpty: true}
	cfg.DiskKinds = w.machines.diskKinds("")
	cfg.NewMachine = func(id flotilla.GroupID, kind string) (flotilla.StateMachine, error) {
		if m := scratchMachine(scratch, id, kind); m != nil {
			return m, nil
		}
		return builtIn.Next(id, kind)
	}
	cfg.Kept = func(dir string, cluster wire.ClusterID) ([]salvage.Kept, error) {
		kept, err := clusterrestore.KeyspaceFiles(dir, cluster)
		for _, id := range mustValue(diskFilesOf(dir)) {
			m := mustValue(openDiskMachine(diskFile(dir, id)))
			write := func(w io.Writer) error { return errOf(frozenText(strings.Join(m.Commands, " ")).WriteTo(w)) }
			kept = append(kept, salvage.Kept{Path: m.path, Group: id, Index: m.Index, Write: write})
		}
		return kept, err
	}
	w.must(errOf(salvage.Save(w.ctx(), cfg)))
	w.must(w.machines.check(func(r replicaAt) bool { return r.dir == "" }))
	return []string{cfg.Archive}
}
