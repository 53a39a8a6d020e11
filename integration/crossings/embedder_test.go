//go:build integration

package crossings

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/clusterrestore"
	"flotilla/raft/wire"
	"flotilla/salvage"
)

// diskGroup is what the model knows of a group of the embedder's machine.
type diskGroup struct {
	// sent has the commands that the group may have, in the order in which they were proposed.
	sent []string
	// acknowledged has those that it must have, each with its index.
	acknowledged map[string]flotilla.Index
	// stored has the nodes that had a file of it at the last check.
	stored []flotilla.NodeID
}

// embeds reports whether the seed has an embedder's groups. Those that have none are cheaper, and
// draw the other steps more often.
func (w *crossing) embeds() bool { return !w.rightsOnly && w.seed%3 == 0 }

// workingDiskGroups returns the embedder's groups that have a quorum.
func (w *crossing) workingDiskGroups() []flotilla.GroupID {
	return filtered(slices.Sorted(maps.Keys(w.diskGroups)), w.hasQuorum)
}

func (w *crossing) drawDiskGroup() flotilla.GroupID {
	id := oneOf(w, w.workingDiskGroups()...)
	w.note("%d", id)
	return id
}

func hasDiskGroup(w *crossing) bool { return len(w.workingDiskGroups()) > 0 }

var embedderSteps = []crossingStep{
	{"create a group on disk", rows(ops.CreateGroup), func(w *crossing, _ *tenant) int {
		return weightIf(w.embeds() && w.administrable() && w.takesGroups(), 90/(1+8*len(w.diskGroups)))
	}, func(w *crossing, _ *tenant) {
		id, err := w.operator().CreateGroup(w.ctx(), diskKind, nil)
		w.note("%d", id)
		w.must(err)
		w.diskGroups[id] = &diskGroup{acknowledged: map[string]flotilla.Index{}}
		w.eventually(time.Second, func() error { return w.checkDiskGroup(id) })
	}},
	{"delete a group on disk", rows(ops.DeleteGroup), onCluster(12, hasDiskGroup), func(w *crossing, _ *tenant) {
		id := w.drawDiskGroup()
		w.must(w.operator().DeleteGroup(w.ctx(), id))
		delete(w.diskGroups, id)
	}},
	{"kill a node that erases a group", rows(ops.DeleteGroup), onCluster(12, func(w *crossing) bool {
		return hasDiskGroup(w) && w.whole()
	}), (*crossing).killDuringErasure},
	{"snapshot a group on disk", nil, when(12, hasDiskGroup), func(w *crossing, _ *tenant) {
		id := w.drawDiskGroup()
		for _, node := range w.in(up) {
			if host := w.cluster.Node(node).Host; hasReplica(host, id) {
				w.eventually(time.Second, func() error { return errOf(host.Group(id).Snapshot(w.ctx())) })
			}
		}
	}},
	{"a machine loses its file", nil, onCluster(12, func(w *crossing) bool {
		return hasDiskGroup(w) && w.whole() && len(w.in(up)) >= 3
	}), (*crossing).loseDiskFile},
}

// The seeds of the gate seldom draw a kill during an erasure.
func TestMachineIsErasedAfterAKill(t *testing.T) {
	embedder := beginning{3, 1, ""}
	tell(t, []story{{"deletion", embedder, steps("create a group on disk", "kill a node that erases a group")}})
}

func hasReplica(host *flotilla.Host, id flotilla.GroupID) bool {
	_, found := host.Replica(id)
	return found
}

// killDuringErasure deletes a group, and kills a node that has stored the deletion and is closing
// the machine. A drawn kill never hits that moment, because a Close takes no simulated time.
func (w *crossing) killDuringErasure(*tenant) {
	id := w.drawDiskGroup()
	node := w.drawNode(filtered(w.in(up), func(n flotilla.NodeID) bool {
		return hasReplica(w.cluster.Node(n).Host, id)
	}))
	host, stall := w.cluster.Node(node).Host, stallFile(diskFile(w.cluster.Node(node).Dir, id))
	w.must(os.WriteFile(stall, nil, 0o600))
	defer os.Remove(stall) // if the step fails, the node must still be able to stop

	w.must(w.operator().DeleteGroup(w.ctx(), id))
	delete(w.diskGroups, id)
	w.eventually(time.Second, func() error {
		if hasReplica(host, id) {
			return fmt.Errorf("node %d does not begin to remove group %d", node, id)
		}
		return nil
	})
	// Close returns only once the kill has stopped the engine, which then drops no log.
	time.AfterFunc(crossingElection, func() { _ = os.Remove(stall) })
	w.kill(node)
	w.restart(node)
	w.awaitElections()
}

// loseDiskFile restarts a node without the file of one machine, and waits until it has all again.
func (w *crossing) loseDiskFile(*tenant) {
	id := w.drawDiskGroup()
	_, r := w.furthest(id)
	if len(r.Members.Voters) < 3 {
		w.note("(too few copies)")
		return
	}
	node := w.drawNode(filtered(r.Members.Voters, func(n flotilla.NodeID) bool { return w.nodes[n] == up }))
	file := diskFile(w.cluster.Node(node).Dir, id)
	w.kill(node)
	w.must(os.RemoveAll(file))
	w.restart(node)
	w.awaitElections()
	w.eventually(time.Second, func() error {
		host := w.cluster.Node(node).Host
		if _, r := w.furthest(id); !r.Members.IsVoter(node) && len(r.Members.Voters) >= 3 {
			return nil // the replica has moved
		}
		answer, err := host.Group(id).QueryStale(w.within(crossingElection), nil)
		if err != nil || !hasReplica(host, id) {
			return fmt.Errorf("node %d does not get group %d back: %w", node, id, err)
		}
		return w.diskGroups[id].compare(strings.Fields(string(answer)), math.MaxUint64)
	})
}

// checkEmbedder writes to each of the embedder's groups, and judges their states and files.
func (w *crossing) checkEmbedder() {
	for _, id := range w.workingDiskGroups() {
		w.eventually(time.Second, func() error { return w.checkDiskGroup(id) })
	}
	if w.embeds() && w.administrable() {
		for _, node := range w.in(up) {
			w.eventually(time.Second, func() error { return w.checkDiskFiles(node) })
		}
	}
	for id, g := range w.diskGroups {
		g.stored = filtered(w.in(up), func(node flotilla.NodeID) bool {
			return errOf(os.Stat(diskFile(w.cluster.Node(node).Dir, id))) == nil
		})
	}
}

// checkDiskGroup proposes a command at any node, and reads the state at any. It returns an error
// that may pass.
func (w *crossing) checkDiskGroup(id flotilla.GroupID) error {
	if !w.takesClients(id) {
		return nil
	}
	g := w.diskGroups[id]
	w.writes++
	command := fmt.Sprint("c", w.writes)
	g.sent = append(g.sent, command)
	result, err := w.cluster.Node(w.nodeThatKnows(id)).Host.Group(id).Propose(w.within(putTimeout), []byte(command))
	if err != nil {
		return fmt.Errorf("group %d takes no command: %w", id, err)
	}
	g.acknowledged[command] = result.Index

	commands, err := w.readDiskGroup(id)
	if err != nil {
		return err
	}
	if err := g.compare(commands, math.MaxUint64); err != nil {
		w.failf("group %d %v", id, err)
	}
	return nil
}

// nodeThatKnows draws a node that is up and can find the group. Without group 0, one that was down
// may never have heard of it.
func (w *crossing) nodeThatKnows(id flotilla.GroupID) flotilla.NodeID {
	if w.administrable() {
		return w.anyNode()
	}
	at, _ := w.furthest(id)
	return at.Host.NodeID()
}

func (w *crossing) readDiskGroup(id flotilla.GroupID) ([]string, error) {
	answer, err := w.cluster.Node(w.nodeThatKnows(id)).Host.Group(id).Query(w.within(crossingElection), nil)
	if err != nil {
		return nil, fmt.Errorf("group %d answers no query: %w", id, err)
	}
	return strings.Fields(string(answer)), nil
}

// compare returns an error unless commands has only what was sent, each once, and in order all that
// was acknowledged up to the index floor.
func (g *diskGroup) compare(commands []string, floor flotilla.Index) error {
	for i, c := range commands {
		if !slices.Contains(g.sent, c) || slices.Contains(commands[:i], c) {
			return fmt.Errorf("has %s twice, or although it was never sent there: %v", c, commands)
		}
	}
	isDue := func(c string) bool {
		index, acknowledged := g.acknowledged[c]
		return acknowledged && index <= floor
	}
	if got, want := filtered(commands, isDue), filtered(g.sent, isDue); !slices.Equal(got, want) {
		return fmt.Errorf("has %v of the acknowledged commands %v", got, want)
	}
	return nil
}

// checkDiskFiles judges the files of a node's machines. Each must belong to a replica that is still
// there, and have all commands up to the index that it names.
func (w *crossing) checkDiskFiles(node flotilla.NodeID) error {
	n := w.cluster.Node(node)
	ids, err := diskFilesOf(n.Dir)
	w.must(err)
	for _, id := range ids {
		if !hasReplica(n.Host, id) {
			return fmt.Errorf("node %d keeps the file of group %d, of which it has no replica", node, id)
		}
		m, err := openDiskMachine(diskFile(n.Dir, id))
		w.must(err)
		if g := w.diskGroups[id]; g == nil {
			return fmt.Errorf("node %d keeps the file of the deleted group %d", node, id)
		} else if err := g.compare(m.Commands, m.Index); err != nil && w.hasQuorum(id) {
			return fmt.Errorf("node %d: the file of group %d at index %d %w", node, id, m.Index, err)
		}
	}
	return nil
}

// diskFilesOf returns the groups of which the node with this data directory has a machine's file.
func diskFilesOf(dir string) (ids []flotilla.GroupID, _ error) {
	files, err := os.ReadDir(diskFolder(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, f := range files {
		ids = append(ids, flotilla.GroupID(mustValue(strconv.ParseUint(f.Name(), 10, 64))))
	}
	return ids, err
}

func (w *crossing) isOnDisk(id flotilla.GroupID) bool {
	entry, _ := w.view().FindGroup(id)
	return entry.Kind == diskKind
}

// giveUpStranded deletes the embedder's groups that have lost their quorum. A recovery in place
// cannot bring those back, and must have left what the survivors have of them for package salvage.
func (w *crossing) giveUpStranded(ids []flotilla.GroupID) {
	for _, id := range ids {
		if g := w.diskGroups[id]; g != nil {
			for _, node := range filtered(g.stored, func(n flotilla.NodeID) bool { return w.nodes[n] == up }) {
				entry, _ := w.view().FindGroup(id)
				_, err := os.Stat(diskFile(w.cluster.Node(node).Dir, id))
				if err != nil && entry.Members.IsVoter(node) {
					w.failf("the recovery has left node %d without its file of group %d: %v", node, id, err)
				}
			}
		}
		w.note("(group %d is deleted)", id)
		w.eventually(time.Second, func() error { return w.operator().ForceDeleteGroup(w.ctx(), id) })
		delete(w.diskGroups, id)
	}
	if len(ids) > 0 {
		w.awaitCatalog()
	}
}

// accountEmbedder checks that each of the embedder's groups has come back from a recovery with all
// that a survivor had applied. It then takes the losses into the model.
func (w *crossing) accountEmbedder(left remains) {
	before := w.diskGroups
	w.diskGroups = map[flotilla.GroupID]*diskGroup{}
	for entry := range w.view().Live() {
		if entry.Kind != diskKind {
			continue
		}
		var commands []string
		w.eventually(time.Second, func() (err error) {
			commands, err = w.readDiskGroup(entry.ID)
			return err
		})
		// A catalog that has gone back can have a group that was deleted since.
		if g := before[entry.ID]; g != nil {
			if err := g.compare(commands, flotilla.Index(left.applied[entry.ID])); err != nil {
				w.failf("the survivors had group %d up to index %d, but after the recovery it %v",
					entry.ID, left.applied[entry.ID], err)
			}
		}

		// The indexes may have changed, so the next command tells up to where the log has these.
		g := &diskGroup{sent: commands, acknowledged: map[string]flotilla.Index{}}
		for _, c := range commands {
			g.acknowledged[c] = math.MaxUint64
		}
		w.diskGroups[entry.ID] = g
	}

	for id := range before {
		if w.diskGroups[id] == nil && left.applied[id] > 0 {
			w.failf("the survivors had group %d up to index %d, and the recovery has dropped it", id, left.applied[id])
		}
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
	cfg.NewMachine = func(id flotilla.GroupID, kind string) (flotilla.StateMachine, error) {
		if kind != diskKind {
			return builtIn.Next(id, kind)
		}
		return &diskMachine{path: diskFile(filepath.Join(scratch, "rebuilt"), id)}, nil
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
	return []string{cfg.Archive}
}
