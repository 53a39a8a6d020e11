//go:build integration

package crossings

import (
	"errors"
	"fmt"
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
	"flotilla/internal/host/replica/machinestate"
)

// embedding is what the model knows of the embedder's groups at one site.
type embedding struct {
	// ownGroups has those that exist. everGroups also has those that were deleted or lost, which a
	// recovery or a restore can bring back.
	ownGroups, everGroups map[flotilla.GroupID]*ownGroup
	// usedIDs has the id of every group of any kind that the site has had, also before a restore.
	usedIDs map[flotilla.GroupID]bool
	// hasRestoredIDs says that the site's catalog comes from a restore.
	hasRestoredIDs bool
	subscribers    []*subscriber
	// savedArchives and wiped are used only at a site without keyspaces. wiped has the nodes that
	// the present step starts on empty disks.
	savedArchives []savedArchive
	wiped         []flotilla.NodeID
}

func newEmbedding() embedding {
	return embedding{
		ownGroups:  map[flotilla.GroupID]*ownGroup{},
		everGroups: map[flotilla.GroupID]*ownGroup{},
		usedIDs:    map[flotilla.GroupID]bool{},
	}
}

// ownGroup is what the model knows of a group with one of the embedder's machines. Each command is
// proposed only once.
type ownGroup struct {
	id         flotilla.GroupID
	kind, name string
	// replicas has each GroupSpec.Replicas that it has had. The last one is in effect.
	replicas []int

	// proposed has all commands that it was ever sent. follows has those that were seen in any
	// state, each with the one before it. Neither forgets what a recovery or a restore has lost.
	proposed map[string]bool
	follows  map[string]string

	// sent has the commands that the group may have now, in the order in which they were proposed.
	sent []string
	// acknowledged has those that it must have, each with its index.
	acknowledged map[string]flotilla.Index
	// history is its state at the last linearizable read.
	history []string
}

func (g *ownGroup) String() string {
	return fmt.Sprintf("group %d (%s)", g.id, strings.TrimSpace(g.kind+" "+g.name))
}

// embeds reports whether the seed has an embedder's groups. Those that have none are cheaper, and
// draw the other steps more often.
func (w *crossing) embeds() bool { return w.noKeyspaces || !w.rightsOnly && w.seed%3 == 0 }

// workingOwnGroups returns the embedder's groups that have a quorum, sorted by id.
func (w *crossing) workingOwnGroups() (all []*ownGroup) {
	for _, id := range filtered(slices.Sorted(maps.Keys(w.ownGroups)), w.hasQuorum) {
		all = append(all, w.ownGroups[id])
	}
	return all
}

// workingDiskGroups returns those of diskKind.
func (w *crossing) workingDiskGroups() []*ownGroup {
	return filtered(w.workingOwnGroups(), func(g *ownGroup) bool { return g.kind == diskKind })
}

func (w *crossing) drawGroup(among []*ownGroup) flotilla.GroupID {
	id := oneOf(w, among...).id
	w.note("%d", id)
	return id
}

func hasOwnGroup(w *crossing) bool  { return len(w.workingOwnGroups()) > 0 }
func hasDiskGroup(w *crossing) bool { return len(w.workingDiskGroups()) > 0 }

const createOnDisk = "create a group on disk"

var embedderSteps = []crossingStep{
	{createOnDisk, rows(ops.CreateGroup), func(w *crossing, _ *tenant) int {
		return weightIf(w.canEnsure(), 90/(1+8*len(w.ownGroups)))
	}, func(w *crossing, _ *tenant) { w.createOwnGroup(diskKind) }},
	{"delete a group of the embedder", rows(ops.DeleteGroup), onCluster(6, hasOwnGroup), func(w *crossing, _ *tenant) {
		id := w.drawGroup(w.workingOwnGroups())
		w.must(w.operator().DeleteGroup(w.ctx(), id))
		delete(w.ownGroups, id)
	}},
	{"kill a node that erases a group", rows(ops.DeleteGroup), onCluster(12, func(w *crossing) bool {
		return hasDiskGroup(w) && w.whole()
	}), (*crossing).killDuringErasure},
	{"snapshot a group of the embedder", nil, when(12, hasOwnGroup), func(w *crossing, _ *tenant) {
		id := w.drawGroup(w.workingOwnGroups())
		for _, node := range w.in(up) {
			host := w.cluster.Node(node).Host
			w.eventually(time.Second, func() error {
				if !hasReplica(host, id) {
					return nil
				}
				return errOf(host.Group(id).Snapshot(w.ctx()))
			})
		}
	}},
	{"a machine loses its file", nil, onCluster(12, func(w *crossing) bool {
		return hasDiskGroup(w) && w.whole() && len(w.in(up)) >= 3
	}), (*crossing).loseDiskFile},
	// A node cannot read the backup of its keyspaces, which may have more than the survivors.
	{"Host.Recover is refused", nil, when(10, func(w *crossing) bool {
		return w.embeds() && !w.noKeyspaces && w.lacksQuorum() && len(w.in(down)) > 0
	}), func(w *crossing, _ *tenant) {
		before := w.footprint()
		_, err := w.anyHost().Recover(w.ctx(), flotilla.Lost{Nodes: w.in(down)})
		if flotilla.CodeOf(err) != flotilla.CodeUnsafe {
			w.failf("in a cluster with keyspaces, Host.Recover returns %v", err)
		}
		w.checkUnchanged(before, err)
	}},
}

// createOwnGroup creates a group without a name.
func (w *crossing) createOwnGroup(kind string) {
	id, err := w.operator().CreateGroup(w.ctx(), kind, nil)
	w.must(err)
	w.addOwnGroup(id, kind, "").replicas = []int{0}
}

// addOwnGroup takes a new group into the model, and writes to it.
func (w *crossing) addOwnGroup(id flotilla.GroupID, kind, name string) *ownGroup {
	w.note("%d", id)
	if w.usedIDs[id] {
		w.failf("the id %d is given again", id)
	}
	for _, earlier := range w.everGroups {
		if name != "" && earlier.name == name {
			w.seenOfEmbedder[nameUsedAgain]++
			break
		}
	}
	w.seenOfEmbedder[createdAfterRestore] += weightIf(w.hasRestoredIDs, 1)

	g := &ownGroup{
		id:           id,
		kind:         kind,
		name:         name,
		proposed:     map[string]bool{},
		follows:      map[string]string{},
		acknowledged: map[string]flotilla.Index{},
	}
	w.ownGroups[id], w.everGroups[id], w.usedIDs[id] = g, g, true
	w.subscribe(g)
	w.eventually(time.Second, func() error { return w.checkOwnGroup(g) })
	return g
}

// The seeds of the gate seldom draw a kill during an erasure.
func TestMachineIsErasedAfterAKill(t *testing.T) {
	embedder := beginning{3, 1, ""}
	tell(t, []story{{"deletion", embedder, steps(createOnDisk, "kill a node that erases a group")}})
}

func hasReplica(host *flotilla.Host, id flotilla.GroupID) bool {
	_, found := host.Replica(id)
	return found
}

// killDuringErasure deletes a group, and kills a node that has stored the deletion and is closing
// the machine. A drawn kill never hits that moment, because a Close takes no simulated time.
func (w *crossing) killDuringErasure(*tenant) {
	id := w.drawGroup(w.workingDiskGroups())
	node := w.drawNode(filtered(w.in(up), func(n flotilla.NodeID) bool {
		return hasReplica(w.cluster.Node(n).Host, id)
	}))
	host, stall := w.cluster.Node(node).Host, stallFile(diskFile(w.cluster.Node(node).Dir, id))
	w.must(os.WriteFile(stall, nil, 0o600))
	defer os.Remove(stall) // if the step fails, the node must still be able to stop

	w.must(w.operator().DeleteGroup(w.ctx(), id))
	delete(w.ownGroups, id)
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
	id := w.drawGroup(w.workingDiskGroups())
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
		return w.ownGroups[id].compare(strings.Fields(string(answer)), math.MaxUint64)
	})
}

// checkEmbedder writes to each of the embedder's groups, and judges their states, their readers and
// their files.
func (w *crossing) checkEmbedder() {
	if !w.embeds() {
		return
	}
	w.checkIDs()
	for _, g := range w.workingOwnGroups() {
		w.eventually(time.Second, func() error { return w.checkOwnGroup(g) })
	}
	w.checkSubscribers()
	w.forgetMovedReplicas()
	for _, node := range w.in(up) {
		for id, commands := range w.machines.appliedAt(w.dirs[node]) {
			w.checkOrder(w.everGroups[id], commands, fmt.Sprint("node ", node))
		}
	}
	if !w.administrable() {
		return
	}

	w.eventually(time.Second, w.checkNames)
	if w.whole() && len(w.takingReplicas()) == len(w.in(up)) {
		for _, g := range w.workingOwnGroups() {
			w.eventually(time.Second, func() error { return w.checkReplicas(g) })
		}
	}
	for _, node := range w.in(up) {
		w.eventually(time.Second, func() error { return w.checkDiskFiles(node) })
		w.eventually(time.Second, func() error { return w.checkDirectories(node) })
	}
}

// checkOwnGroup proposes a command at any node, and reads the state at any. It returns an error
// that may pass.
func (w *crossing) checkOwnGroup(g *ownGroup) error {
	if !w.takesClients(g.id) {
		return nil
	}
	finish := w.beginProposal(g)
	if err := finish(); err != nil {
		return err
	}
	return w.readHistory(g)
}

// beginProposal proposes a new command at any node. finish waits for its outcome.
func (w *crossing) beginProposal(g *ownGroup) (finish func() error) {
	w.writes++
	command := fmt.Sprint("c", w.writes)
	g.sent, g.proposed[command] = append(g.sent, command), true
	group, ctx := w.cluster.Node(w.nodeThatKnows(g.id)).Host.Group(g.id), w.within(putTimeout)

	var result flotilla.Result
	var err error
	ended := inBackground(func() { result, err = group.Propose(ctx, []byte(command)) })
	return func() error {
		<-ended
		if err != nil {
			return fmt.Errorf("%v takes no command: %w", g, err)
		}
		g.acknowledged[command] = result.Index
		return nil
	}
}

// writeOwnGroups tries a command in each group that has a quorum.
func (w *crossing) writeOwnGroups() {
	for _, g := range w.workingOwnGroups() {
		finish := w.beginProposal(g)
		_ = finish() // the model notes whether it was acknowledged
	}
}

// readHistory reads a group's state, which must have all that was acknowledged or read before.
func (w *crossing) readHistory(g *ownGroup) error {
	commands, err := w.readOwnGroup(g.id)
	if err != nil {
		return err
	}
	w.checkOrder(g, commands, "the group")
	if err := g.compare(commands, math.MaxUint64); err != nil {
		w.failf("%v %v", g, err)
	}
	if !hasPrefix(commands, g.history) {
		w.failf("%v had %v, and now has %v", g, g.history, commands)
	}
	g.history = commands
	return nil
}

// checkOrder judges a state of g that a replica or a reader has. A command has one place in one
// log, so it follows the same command in every state, whatever was lost in between. That fails for
// a command that is doubled, skipped or moved, and for a state that mixes two histories.
func (w *crossing) checkOrder(g *ownGroup, commands []string, who string) {
	last := ""
	for _, c := range commands {
		if !g.proposed[c] {
			w.failf("%s has %q, which was never proposed to %v: %v", who, c, g, commands)
		}
		if known, isSeen := g.follows[c]; isSeen && known != last {
			w.failf("in %v, %s has followed %q, but %s has %v", g, c, known, who, commands)
		}
		g.follows[c] = last
		last = c
	}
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

func (w *crossing) readOwnGroup(id flotilla.GroupID) ([]string, error) {
	answer, err := w.cluster.Node(w.nodeThatKnows(id)).Host.Group(id).Query(w.within(crossingElection), nil)
	if err != nil {
		return nil, fmt.Errorf("group %d answers no query: %w", id, err)
	}
	return strings.Fields(string(answer)), nil
}

// compare returns an error unless commands has only what was sent, each once, and in order all that
// was acknowledged up to the index floor.
func (g *ownGroup) compare(commands []string, floor flotilla.Index) error {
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
		if g := w.ownGroups[id]; g == nil {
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

// checkDirectories returns an error if a node has a machine of directoryKind, or anything among the
// machines' directories, without a replica.
func (w *crossing) checkDirectories(node flotilla.NodeID) error {
	n := w.cluster.Node(node)
	isLeftOver := func(id flotilla.GroupID) bool { return !hasReplica(n.Host, id) || w.ownGroups[id] == nil }
	entries, err := os.ReadDir(filepath.Join(n.Dir, machinestate.DirectoriesFolder))
	if !errors.Is(err, fs.ErrNotExist) {
		w.must(err)
	}
	for _, e := range entries {
		id, err := strconv.ParseUint(strings.TrimSuffix(e.Name(), ".unused"), 10, 64)
		if err != nil || isLeftOver(flotilla.GroupID(id)) {
			return fmt.Errorf("node %d keeps %s among the machines' directories, without a replica", node, e.Name())
		}
	}
	return w.machines.check(func(r replicaAt) bool { return r.dir == n.Dir && isLeftOver(r.group) })
}
