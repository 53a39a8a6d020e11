//go:build integration

package crossings

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/operator/disaster"
	"flotilla/server/etcd/etcdtest"
	"flotilla/snapshotstream/archive"
)

// This file has the crossings of a program that embeds flotilla, and runs no keyspaces. Only there
// does Host.Recover act. With no tenant and no backup, most steps are about the embedder's groups.

const (
	// smallestThreshold is the lowest SnapshotThreshold that a node accepts.
	smallestThreshold = 4 << 10
	// joinPatience is how long the test waits for the admission of an empty node, before it turns
	// to the next one.
	joinPatience = 2 * crossingElection

	hostRecovers   = "Host.Recover"
	hostRejoins    = "Host.Recover with lost disks"
	commandRejoins = "cluster recover --lost-disk"
	survivorsLag   = "the survivors lag, and the others are lost"
	saveArchive    = "save an archive"
	restoreArchive = "flotilla.Restore"
)

// programSteps are drawn only at a site without keyspaces.
var programSteps = []crossingStep{
	{survivorsLag, nil, when(25, func(w *crossing) bool {
		return w.isWell() && len(w.in(up)) > 2 && len(w.ownGroups) > 0
	}), (*crossing).loseAheadOfSurvivors},
	{hostRecovers, nil, needsRecovery, func(w *crossing, _ *tenant) { w.recoverProgram(w.callHostRecover, nil) }},
	{hostRejoins, nil, needsRecovery, func(w *crossing, _ *tenant) {
		w.recoverProgram(w.callHostRecover, w.drawLostDisks())
	}},
	{commandRejoins, nil, needsRecovery, func(w *crossing, _ *tenant) {
		w.recoverProgram(w.callClusterRecover, w.drawLostDisks())
	}},
	{saveArchive, nil, func(w *crossing, _ *tenant) int {
		return weightIf(w.isWell() && len(w.ownGroups) > 0, 3+weightIf(len(w.savedArchives) == 0, 25))
	}, (*crossing).saveArchive},
	{restoreArchive, nil, when(10, func(w *crossing) bool {
		return len(w.savedArchives) > 0
	}), (*crossing).restoreArchive},
}

func needsRecovery(w *crossing, _ *tenant) int {
	if w.partitioned() || len(w.lostMembers()) == 0 {
		return 0
	}
	return 2 + weightIf(w.lacksQuorum(), 48)
}

// lostMembers returns the nodes that are down, and that the survivors know of.
func (w *crossing) lostMembers() []flotilla.NodeID {
	return filtered(w.in(down), func(id flotilla.NodeID) bool { return w.member(id).ID == id })
}

// newProgramCrossing starts a cluster without keyspaces, whose nodes begin at an upgrade level.
func newProgramCrossing(run *crossingRun, nodes int, begin level.Level) *crossing {
	w := run.newSite("")
	w.noKeyspaces, w.program, w.extraSteps = true, begin, programSteps
	w.history = []string{fmt.Sprintf("%d nodes of level %d", nodes, begin)}
	w.adopt(etcdtest.Simulate(programContext{w.t, w}, w.options(nodes, nil)))
	w.reachLevel()
	if begin != level.Top {
		w.program = level.Top
		w.coldStart(nil)
	}
	// The steps are drawn for a tenant, so the names exist, and stay free.
	for _, name := range tenantNames {
		w.tenants = append(w.tenants, &tenant{name: name, content: &content{}})
	}
	for ca := range w.cas {
		w.cas[ca] = etcdtest.NewAuthority(w.t, "etcd-ca")
	}
	w.check()
	return w
}

// configureProgram changes the configuration of a node without keyspaces.
func (w *crossing) configureProgram(c *flotilla.Config) {
	if w.seed%2 == 0 {
		c.SnapshotThreshold = smallestThreshold
	}
	// An empty founder that reaches none of the others would found a second cluster.
	knowsSurvivor := slices.ContainsFunc(w.in(up), func(id flotilla.NodeID) bool { return c.InitialCluster[id] != "" })
	if slices.Contains(w.wiped, c.NodeID) && !knowsSurvivor {
		c.InitialCluster, c.Join, c.Groups = nil, nil, 0
		for _, id := range w.in(up) {
			c.Join = append(c.Join, w.cluster.Node(id).Host.Addr())
		}
	}
}

// loseAheadOfSurvivors stops one or two nodes at different points of the groups' logs. It then
// loses all others, and starts those again.
func (w *crossing) loseAheadOfSurvivors(*tenant) {
	running := w.in(up)
	w.random.Shuffle(len(running), func(i, j int) { running[i], running[j] = running[j], running[i] })
	survivors := running[:(len(running)-1)/2]
	w.note("%v survive", survivors)
	for _, id := range survivors {
		w.kill(id)
		w.awaitElections()
		w.writeOwnGroups()
	}
	w.lose(w.in(up))
	for _, id := range survivors {
		w.restart(id)
	}
	w.awaitElections()
}

func (w *crossing) drawLostDisks() []flotilla.NodeID {
	// A node that the survivors' catalog has as removed cannot come back.
	isActive := func(id flotilla.NodeID) bool { return w.member(id).State == catalog.NodeActive }
	lost := filtered(w.lostMembers(), isActive)
	return someOf(w, min(1+w.random.IntN(3), len(lost)), lost)
}

// recoveryCall returns one way to recover a cluster. That call sets problems for the groups that it
// has not brought back.
type recoveryCall func(lost flotilla.Lost, problems groupProblems) func(context.Context) error

func (w *crossing) callHostRecover(lost flotilla.Lost, problems groupProblems) func(context.Context) error {
	if len(lost.Disks) == 0 {
		w.attemptCall(drawnOut, func(ctx context.Context, h *flotilla.Host) error { return errOf(h.Recover(ctx, lost)) })
	}
	host := w.cluster.Node(w.drawNode(w.in(up))).Host
	return func(ctx context.Context) error {
		result, err := host.Recover(ctx, lost)
		for _, g := range result.Failed {
			problems[g.Group] = g.Problem
		}
		if (err == nil) != (len(problems) == 0) {
			return fmt.Errorf("Host.Recover returns %+v with the error: %w", result, err)
		}
		return nil
	}
}

func (w *crossing) callClusterRecover(lost flotilla.Lost, problems groupProblems) func(context.Context) error {
	operator := mustValue(w.dialAt(seat{node: w.drawNode(w.in(up)), listsAll: true}))
	return func(ctx context.Context) error {
		defer operator.Close()
		result, err := w.callRecover(ctx, operator, disaster.Request{Gone: lost.Nodes, LostDisks: lost.Disks})
		for _, g := range filtered(result.Groups, func(g ops.GroupRecovery) bool { return !g.Done }) {
			problems[g.Group] = g.Problem
		}
		if _, isIncomplete := errors.AsType[*disaster.IncompleteError](err); isIncomplete {
			return nil
		}
		return err
	}
}

// recoverProgram gives up all nodes that are down. Those in disks start again on empty disks.
func (w *crossing) recoverProgram(call recoveryCall, disks []flotilla.NodeID) {
	left, kv := w.survivors(), w.kvGroup()
	hasKV := left.applied[kv] > 0
	isGone := func(id flotilla.NodeID) bool { return !slices.Contains(disks, id) }
	lost := flotilla.Lost{Nodes: filtered(w.lostMembers(), isGone), Disks: disks}
	w.note("%+v", lost)
	w.dropNativeClient()

	w.wiped = disks
	for _, id := range disks {
		w.must(errors.Join(os.RemoveAll(w.dirs[id]), os.RemoveAll(diskFolder(w.dirs[id]))))
		w.machines.forget(w.dirs[id], func(flotilla.GroupID) bool { return true })
	}
	w.eventually(crossingHeartbeat, w.checkWipedHaveAsked)

	var err error
	problems := groupProblems{}
	run, ctx := call(lost, problems), w.within(10*time.Minute)
	for ended := inBackground(func() { err = run(ctx) }); !isClosed(ended); time.Sleep(crossingHeartbeat) {
		w.startWiped()
	}
	w.must(err)
	w.eventually(time.Second, w.checkWipedHaveJoined)
	for _, id := range w.in(down) {
		w.nodes[id] = removed
	}
	for _, id := range disks {
		w.started(id)
	}
	w.wiped, w.shutOut = nil, nil
	w.awaitCatalog()

	if _, failed := problems[kv]; failed && !hasKV {
		delete(problems, kv)
		w.must(errOf(w.anyHost().Admin().ForceReplaceGroup(w.ctx(), kv)))
	}
	for id, problem := range problems {
		if !w.isOwnGroup(id) {
			w.failf("group %d is not back: %s", id, problem)
		}
	}
	w.giveUpOwnGroups(problems, left)
	w.account(left, kv, announcement{kv: true})
	// They are not ready while they wait for a replica of a group that has none left.
	for _, id := range disks {
		w.must(w.cluster.Node(id).Host.WaitReady(w.ctx()))
	}
}

// startWiped starts the nodes with empty disks that do not run. A founder then waits while it runs.
// Any other node waits in Open, which the test interrupts and repeats.
func (w *crossing) startWiped() {
	for _, id := range filtered(w.wiped, func(id flotilla.NodeID) bool { return w.cluster.Node(id) == nil }) {
		if err := w.cluster.TryRestart(id); err != nil && !errors.Is(err, context.DeadlineExceeded) {
			w.failf("node %d does not start on an empty disk: %v", id, err)
		}
	}
}

// checkWipedHaveAsked returns an error unless each empty node has joined, or waits at a survivor.
func (w *crossing) checkWipedHaveAsked() error {
	w.startWiped()
	for _, id := range w.wiped {
		knows := func(survivor flotilla.NodeID) bool {
			host := w.cluster.Node(survivor).Host
			return slices.Contains(host.Health().Waiting, id) || slices.Contains(host.Reached(), id)
		}
		if !slices.ContainsFunc(w.in(up), knows) {
			return fmt.Errorf("node %d does not ask to join", id)
		}
	}
	return nil
}

func (w *crossing) checkWipedHaveJoined() error {
	w.startWiped()
	for _, id := range w.wiped {
		if n := w.cluster.Node(id); n == nil || !hasReplica(n.Host, 0) || n.Host.View().Epoch < w.view().Epoch {
			return fmt.Errorf("node %d has not joined on its empty disk", id)
		}
	}
	return nil
}

// savedArchive is a backup of a site without keyspaces, with what it must have.
type savedArchive struct {
	path string
	has  remains
	kv   map[string]int64
}

func (w *crossing) saveArchive(*tenant) {
	saved := savedArchive{
		path: filepath.Join(w.t.TempDir(), "cluster.snap"),
		has:  remains{isArchive: true, commands: map[flotilla.GroupID][]string{}},
		kv:   maps.Clone(w.kv),
	}
	for id, g := range w.ownGroups {
		saved.has.commands[id] = g.history
	}
	view := w.view()
	file, err := archive.Create(saved.path, archive.Manifest{
		ClusterID: view.Identity.ClusterID,
		Cluster:   view.Identity.ClusterName,
		Epoch:     view.Epoch,
		Saved:     time.Now().UTC().Truncate(time.Second),
	}, archive.Fresh)
	w.must(err)
	w.must(errOf(w.nativeClient().Save(w.ctx(), file, nil)))
	w.savedArchives = append(w.savedArchives, saved)
}

// restoreArchive loses all nodes, and makes a new cluster from any archive, also from one that was
// restored before.
func (w *crossing) restoreArchive(*tenant) {
	which, nodes := w.random.IntN(len(w.savedArchives)), oneOf(w, 3, 3, 5)
	saved, kv := w.savedArchives[which], w.kvGroup()
	w.note("archive %d at %d nodes, without", which, nodes)
	w.lose(w.in(up, cutOff))
	if w.partitioned() {
		w.endPartition()
	}
	w.dropNativeClient()

	time.Sleep(time.Second)
	stopped, isFirstStart := time.Now(), true
	w.adopt(w.cluster.Beside(w.options(nodes, func(c *flotilla.Config) {
		if isFirstStart {
			w.must(errOf(flotilla.Restore(w.ctx(), flotilla.RestoreConfig{
				Archive:  saved.path,
				Dir:      c.Dir,
				NodeID:   c.NodeID,
				Nodes:    c.InitialCluster,
				TLS:      c.TLS,
				BumpTime: stopped,
			})))
		}
		c.InitialCluster, c.Groups = nil, 0
	})))
	isFirstStart = false
	w.shutOut = nil
	w.awaitElections()

	w.ask(nil)
	w.kv = maps.Clone(saved.kv)
	saved.has.applied = map[flotilla.GroupID]int64{kv: math.MaxInt64}
	w.account(saved.has, kv, announcement{kv: true, all: true})
}

// In TestCrossings most steps are about keyspaces. These seeds draw only what bears on an
// embedder's groups and their readers. In every fifth, the upgrade is not finalized at first.
func TestNamedGroupsAreRecovered(t *testing.T) {
	seen, taken := embedderTally{}, map[string]int{}
	seeds := eachSeed(t, 2, 60, func(t *testing.T, seed uint64) {
		run, begin := newRun(t, seed), level.Top
		if seed%5 == 0 {
			begin = level.MinServing
		}
		w := newProgramCrossing(run, pick(run.random, 3, 3, 5), begin)
		w.seenOfEmbedder, w.disturbed = seen, map[string]int{}
		w.drawsOnly = steps(
			"crash", "restart", "reboot", "cold start", "partition", "heal", "lose the operator's side",
			"lose most nodes", "join", "member remove", "finalize", "cluster recover", restoreSalvaged,
		)
		for _, s := range slices.Concat(embedderSteps, namedSteps, programSteps) {
			w.drawsOnly = append(w.drawsOnly, s.name)
		}

		w.takeIfApplies(ensureNamed)
		w.takeIfApplies(ensureNamed)
		for range *crossingLength {
			_, step, k := w.draw()
			taken[step.name]++
			w.take(step, k)
		}
		for _, name := range steps("heal", "cluster recover") {
			if !w.isWell() {
				w.takeIfApplies(name)
			}
		}
		w.recallSubscribers()
		t.Log(strings.Join(w.history, "; "))
	})
	t.Log("steps taken:", taken)
	if seeds < 40 {
		seen.report(t, readerEqual)
		return
	}
	seen.report(t,
		namedRecovered+memoryKind, namedRecovered+directoryKind, namedRestored+memoryKind, namedRestored+directoryKind,
		recoveryLostSeen, restoreLostSeen, nameUsedAgain, createdAfterRestore, readerOfNextGroup, readerMoved,
	)
	for _, s := range programSteps {
		if taken[s.name] == 0 && !t.Failed() {
			t.Errorf("no seed has taken the step %q", s.name)
		}
	}
}

// The planted faults of the feed, of a restore's leap and of a machine's directory name these
// stories. Each begins with a group in memory and one in a directory, both at every node.
func TestNamedGroupStories(t *testing.T) {
	for _, s := range []struct {
		name  string
		nodes int
		steps []string
	}{
		{"lost nodes", 5, steps(survivorsLag, hostRecovers)},
		{"deletion", 3, steps(deleteNamed, deleteNamed)},
		{"lost disks", 3, steps("snapshot a group of the embedder", survivorsLag, commandRejoins)},
		{"restore", 3, steps(saveArchive, createOnDisk, createOnDisk, "cold start", restoreArchive, renewNamed)},
	} {
		t.Run(s.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newProgramCrossing(newRun(t, 2), s.nodes, level.Top)
				w.ensureAs(groupNames[0], flotilla.GroupSpec{Kind: memoryKind, Replicas: s.nodes})
				w.ensureAs(groupNames[1], flotilla.GroupSpec{Kind: directoryKind, Replicas: s.nodes})
				w.check()
				known := slices.Concat(crossingSteps(), programSteps)
				for _, name := range s.steps {
					w.take(w.stepCalled(name, known), w.tenant("prod"))
				}
				w.recallSubscribers()
			})
		})
	}
}
