//go:build integration

package crossings

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/sparse"
	"flotilla/quictransport/pki"
	"flotilla/quictransport/quictest"
	"flotilla/server/backup"
	"flotilla/server/etcd/etcdtest"
)

// writer is a set of nodes that take writes, and ship them to the site's bucket.
type writer struct {
	cluster *etcdtest.Cluster
	nodes   []flotilla.NodeID
}

// writeAt tries a new key in each keyspace. The model takes no note, since either side may refuse.
func (w *crossing) writeAt(side writer, dice *rand.Rand) {
	id := pick(dice, side.nodes...)
	for _, k := range filtered(w.tenants, (*tenant).exists) {
		conn, key := side.cluster.Dial(id, k.name), []byte(w.nextKey())
		_, _ = pb.NewKVClient(conn).Put(w.within(putTimeout), &pb.PutRequest{Key: key, Value: key})
		_ = conn.Close()
	}
}

// writeAtBoth lets the site and a second writer write for some rounds, in a drawn order. The second
// one may also change its catalog, and may live long enough to sort the packs and to audit.
func (w *crossing) writeAtBoth(second writer, dice *rand.Rand) {
	for range 1 + dice.IntN(3) {
		for _, side := range pick(dice, "1", "2", "12", "12", "2c") {
			switch side {
			case '1':
				w.writeAt(writer{w.cluster, w.in(up)}, dice)
			case '2':
				w.writeAt(second, dice)
			default:
				w.changeCatalogAt(second, dice)
			}
			w.note("%c", side)
		}
		time.Sleep(shipRound)
	}
	if dice.IntN(5) == 0 {
		w.note("and %s", minutesPass)
		time.Sleep(firstMaintenance)
	}
}

// changeCatalogAt deletes or creates a keyspace, if the side has a quorum for that.
func (w *crossing) changeCatalogAt(side writer, dice *rand.Rand) {
	admin := side.cluster.Node(pick(dice, side.nodes...)).Host.Admin()
	if k := pick(dice, w.tenants...); k.exists() {
		_ = admin.DeleteKeyspace(w.within(2*crossingElection), k.name)
	} else {
		_ = admin.ReuseKeyspaceName(w.within(2*crossingElection), k.name, flotilla.ReuseOptions{KeepCertificates: true})
		_, _ = admin.CreateKeyspace(w.within(2*crossingElection), k.name)
	}
}

// recoverAt runs `cluster recover` without a look at the model. It deletes the stranded groups,
// as the command advises, and then repeats it.
func (w *crossing) recoverAt(c *client.Client, gone []flotilla.NodeID) (disaster.Result, error) {
	source := backup.Source{IdentityFiles: w.backupSource().IdentityFiles}
	bucket := disaster.NewBackup(c, disaster.BackupOptions{Source: source})
	defer bucket.Close()
	request := disaster.Request{Gone: gone, AcceptEmpty: true, Backup: bucket}
	result, err := recoverForGood(w.within(10*time.Minute), c, request)
	incomplete, isIncomplete := errors.AsType[*disaster.IncompleteError](err)
	if !isIncomplete || !slices.ContainsFunc(incomplete.Groups, w.isStranded) {
		return result, err
	}
	for _, g := range filtered(incomplete.Groups, w.isStranded) {
		w.eventually(time.Second, func() error {
			if g.Keyspace != "" {
				return c.ForceDeleteKeyspace(w.ctx(), g.Keyspace)
			}
			return c.ForceDeleteGroup(w.ctx(), g.Group)
		})
	}
	return disaster.Recover(w.within(10*time.Minute), c, request)
}

// isStranded reports whether a recovery rightly leaves a group to the operator. It does so if
// neither a replica nor the backup has a group that is the embedder's, or that no client uses: one
// of kv without keys routed to it, or a keyspace that a restore has set aside.
func (w *crossing) isStranded(g ops.GroupRecovery) bool {
	isUnused := slices.Contains(w.spareGroups(), g.Group) || looksSetAside(g.Keyspace, g.Group)
	return (isUnused || w.isOwnGroup(g.Group)) && len(g.Survivors) == 0 && g.From != ops.FromBackup
}

// endWithGivenUpNodes recovers the cluster at one node. The others reach neither that node nor the
// operator, but they reach the bucket. The recovery must refuse while they have a quorum of group
// 0. They run on, or start again after it, and must not spoil the backup.
func (w *crossing) endWithGivenUpNodes(dice *rand.Rand) {
	survivor := pick(dice, w.in(up)...)
	givenUp := writer{w.cluster, filtered(w.in(up), func(id flotilla.NodeID) bool { return id != survivor })}
	gone := slices.Concat(givenUp.nodes, w.in(down, listed))
	w.beginEnding("cluster recover gives up nodes that still run:")
	w.dropNativeClient()
	w.cutOff(givenUp.nodes)
	if dice.IntN(3) == 0 {
		w.writeAt(givenUp, dice)
		time.Sleep(shipRound)
	}

	hadLeader := slices.ContainsFunc(givenUp.nodes, func(id flotilla.NodeID) bool {
		r, _ := w.cluster.Node(id).Host.Replica(0)
		return r.Leader == id
	})
	operator, err := w.dialAt(seat{node: survivor, confined: true})
	w.must(err)
	defer operator.Close()
	_, err = w.recoverAt(operator, gone)
	if errors.As(err, new(*disaster.StillBeatingError)) {
		w.note("is refused, so they stop, and start again afterwards:")
		for _, id := range givenUp.nodes {
			w.cluster.Kill(id)
		}
		_, err = w.recoverAt(operator, gone)
		for _, id := range givenUp.nodes {
			w.cluster.Restart(id)
		}
	} else if err == nil && hadLeader {
		w.reportFault("the recovery has given up the leader of group 0, which reaches the backup")
	}
	w.must(err)
	w.awaitCatalog()

	w.beginEnding("both sides write:")
	time.Sleep(pick(dice, 0, 3*shipRound))
	w.writeAtBoth(givenUp, dice)
	for _, id := range givenUp.nodes {
		w.kill(id)
	}
	w.judgeSecondWriter(dice, w.checkWhole)
}

// endWithClone starts a second cluster on copies of the disks, in a network of its own. It reaches
// the bucket, and must leave the backup to the site.
func (w *crossing) endWithClone(dice *rand.Rand) {
	timelines := mustValue(backup.Timelines(w.ctx(), w.backupSource().Location))
	w.beginEnding("the disks are cloned")
	ids, disks := w.in(up), w.t.TempDir()
	synctest.Wait() // no node writes until the clock goes on
	for _, id := range ids {
		from, to := w.cluster.Node(id).Dir, filepath.Join(disks, fmt.Sprint(id))
		w.must(os.CopyFS(to, sparse.DirFS(from)))
		if _, err := os.Stat(diskFolder(from)); err == nil {
			w.must(os.CopyFS(diskFolder(to), sparse.DirFS(diskFolder(from))))
		}
	}
	if dice.IntN(2) == 0 {
		w.note("and fall behind")
		w.writeAt(writer{w.cluster, ids}, dice)
		time.Sleep(shipRound)
	}

	network := quictest.NewNetwork(time.Millisecond)
	w.t.Cleanup(network.Close)
	// The test cluster numbers its nodes from 1, whatever ids they have.
	options := w.options(len(ids), func(c *flotilla.Config) {
		id := ids[c.NodeID-1]
		_ = c.Conn.Close()
		c.NodeID, c.Dir, c.Listen = id, filepath.Join(disks, fmt.Sprint(id)), w.member(id).Addr
		c.Conn, c.InitialCluster, c.Groups = network.Listen(w.t, c.Listen), nil, 0
		w.machines.addKinds(c)
		hosts := []string{"127.0.0.1", etcdtest.Domain, "*." + etcdtest.Domain}
		c.TLS = pki.NewSource(mustValue(mustValue(w.cluster.CA.IssueNode("test", id, hosts, time.Hour)).Credentials()))
	})
	options.Replaces = nil
	clone := w.cluster.Beside(options)
	w.awaitElections()

	w.beginEnding("both sides write:")
	second := writer{clone, clone.Running()}
	w.writeAtBoth(second, dice)
	// The clone writes last, and outlasts the time for which a node waits after a crash.
	w.writeAt(second, dice)
	time.Sleep(time.Minute)
	for _, id := range clone.Running() {
		clone.Kill(id)
	}
	if after := mustValue(backup.Timelines(w.ctx(), w.backupSource().Location)); len(after) != len(timelines) {
		w.reportFault("the backup has gone from %d timelines to %d", len(timelines), len(after))
	}
	w.judgeSecondWriter(dice, w.checkWhole)
}

// judgeSecondWriter runs when the second writer has stopped. The site writes once more, and gets
// time to ship that. Then check judges all ways of restoring the site's present timeline. Whoever
// asks for the latest timeline must get the same or a refusal.
func (w *crossing) judgeSecondWriter(dice *rand.Rand, check func(outcome, map[string]readKeyspace) error) {
	w.beginEnding("the second writer has stopped")
	w.writeAt(writer{w.cluster, w.in(up)}, dice)
	var err error
	for _, pause := range []time.Duration{2 * shipRound, crossingPatience} {
		time.Sleep(pause)
		w.adoptCluster()
		live, ways := w.liveKeyspaces(), w.waysToRestore(dice)
		err = errors.Join(check(w.restoreInAllWays(ways), live), w.checkLatestTimeline(live))
		if err == nil {
			return
		}
	}
	w.reportFault("%v", err)
}

func (w *crossing) checkLatestTimeline(live map[string]readKeyspace) error {
	y := way{restoreAll, w.newQuery(""), false}
	y.query.source.Timeline = backup.LatestTimeline
	got := y.run(w.ctx(), y.query)
	if err := checkNoneIsWrong(outcome{ways: []way{y}, readings: []reading{got}}, live); err != nil {
		return fmt.Errorf("with --life latest, %w", err)
	}
	return nil
}

// adoptCluster takes the timeline of the backup and the groups of the names from the catalog.
func (w *crossing) adoptCluster() {
	view := w.view()
	w.timeline = cmp.Or(view.Backup().Timeline, view.Identity.ClusterID.String())
	for _, k := range w.tenants {
		k.group, _ = view.Keyspace(k.name)
	}
}
