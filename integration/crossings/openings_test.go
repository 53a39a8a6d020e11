//go:build integration

package crossings

import (
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/internal/operator/disaster"
)

// opening is a sequence that leaves some keys with one copy, and then gives the product a reason to
// destroy that. Seeds of TestAccidents begin with one, and TestLastCopies plays each alone.
type opening struct {
	name string
	// nodes is the size of the cluster, or 0 for any.
	nodes, sites int
	backup       bool
	play         func(*accidentSite)
	// leadsTo is where the last copy must be at some time, or the opening has missed its point.
	leadsTo verdict
}

var openings = []opening{
	{name: "founded again", nodes: 3, play: foundAgain, leadsTo: inStoppedNode},
	{name: "volume returns after a recovery", nodes: 3, play: returnAfterRecovery, leadsTo: inAside},
	{name: "newer disk returns after a revert", nodes: 3, play: returnAfterRevert, leadsTo: inStoppedNode},
	{name: "damaged log at the last copy", nodes: 3, play: damageLastLog, leadsTo: inAside},
	{name: "lost catalog at the only replica", nodes: 3, play: loseOnlyCatalog, leadsTo: inAside},
	{name: "node returns with the last replica", nodes: 5, play: returnWithLastReplica, leadsTo: inAside},
	{name: "catalog older than a file", play: outdateCatalog, leadsTo: inAside},
	{name: "late order to restore", nodes: 3, play: restoreLate, leadsTo: inKeyspace},
	{name: "deletion in an outage", nodes: 3, backup: true, play: deleteInOutage, leadsTo: inBackup},
	{name: "clocks step", nodes: 1, backup: true, play: stepOverHistory, leadsTo: inBackup},
	{name: "source restored", sites: 2, play: restoreSource, leadsTo: inKeyspace},
	{name: "source founded again", sites: 2, play: foundSourceAgain, leadsTo: inKeyspace},
}

// The planted faults that erase as version 0.7 did name these subtests.
func TestLastCopies(t *testing.T) {
	for _, o := range openings {
		t.Run(o.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				run := newRun(t, *firstCrossingSeed)
				run.beginAccidents(o, map[string]int{}).clearUp()
				run.judged.report(t, o.leadsTo)
			})
		})
	}
}

// foundAgain boots all nodes without their volumes, which then return one at a time.
func foundAgain(a *accidentSite) {
	all := a.members()
	a.suffer("all volumes vanish", func() {
		a.unmount(all...)
		a.start(all...)
		a.awaitElections()
		a.createKeyspaces()
	})
	a.suffer("the volumes return in turn", func() { a.remountInTurn(all...) })
}

// leaveOneCopy has two of three nodes take writes, and destroys the disk of one of them. It returns
// the node with the last copy, which is stopped, and the one that is lost. The third runs again.
func leaveOneCopy(a *accidentSite) (last, lost flotilla.NodeID) {
	order := a.random.Perm(3)
	last, lost, behind := flotilla.NodeID(1+order[0]), flotilla.NodeID(1+order[1]), flotilla.NodeID(1+order[2])
	a.suffer("a node falls behind", func() {
		a.note("node %d", behind)
		a.stop(behind)
		a.awaitElections()
	})
	a.suffer("a disk is lost", func() {
		a.note("node %d", lost)
		a.flush()
		a.stop(last)
		a.destroy(lost)
		a.start(behind)
	})
	return last, lost
}

// returnAfterRecovery recovers the cluster while the volume with the last copy is missing, and then
// mounts that.
func returnAfterRecovery(a *accidentSite) {
	last, lost := leaveOneCopy(a)
	a.suffer("the other volume vanishes", func() {
		a.unmount(last)
		a.start(last)
	})
	a.suffer("cluster recover --lost-disk", func() {
		_ = a.recoverAs(disaster.Request{Gone: []flotilla.NodeID{lost}, LostDisks: []flotilla.NodeID{last}})
	})
	a.suffer("the volume returns", func() { a.remountInTurn(last) })
}

// returnAfterRevert reverts all disks, and then gives one node the only newer disk that is left.
func returnAfterRevert(a *accidentSite) {
	all := a.members()
	last := oneOf(a.crossing, all...)
	a.suffer("images are taken", a.takeImages)
	a.suffer("all disks revert", func() {
		a.stop(all...)
		a.destroy(without(all, last)...)
		a.revert(all...)
	})
	a.suffer("a newer volume returns", func() { a.remountInTurn(last) })
}

// damageLastLog damages the log beside the keyspace files that have the last copy, and recovers.
func damageLastLog(a *accidentSite) {
	last, lost := leaveOneCopy(a)
	a.suffer("the other log rots", func() {
		a.rot(last, "log")
		a.start(last)
	})
	a.suffer("cluster recover", func() {
		a.giveUp(lost)
		a.wait(accidentPatience)
	})
}

// loseOnlyCatalog takes the catalog from a node whose log has the only replica of a keyspace.
func loseOnlyCatalog(a *accidentSite) {
	a.suffer("keep one replica", func() { a.keepOneReplica("prod") })
	a.suffer("its catalog is lost", func() {
		at, _ := a.furthest(a.groupOf("prod"))
		id := at.Host.NodeID()
		a.loseCatalog(id, false)
		a.disks[id].joins = true
		a.start(id)
	})
}

// returnWithLastReplica has a keyspace go on without a node that is down, and then lose all its
// members. The node returns, and hears of its removal.
func returnWithLastReplica(a *accidentSite) {
	former := oneOf(a.crossing, a.votersOf("prod")...)
	a.suffer("a node is down for long", func() {
		a.note("node %d", former)
		a.stop(former)
		a.outlastReplaceAfter()
	})
	lost := a.votersOf("prod")
	a.suffer("the keyspace's disks are lost", func() {
		a.note("%v", lost)
		a.destroy(lost...)
	})
	a.suffer("the node returns", func() {
		a.start(former)
		a.wait(accidentPatience)
	})
	a.suffer("cluster recover", func() { a.giveUp(lost...) })
}

// restoreLate sends a recovery's order to restore a keyspace that has a quorum and later writes.
func restoreLate(a *accidentSite) {
	a.suffer("the clients write", func() {})
	a.suffer("a late order restores", func() { a.restoreOldState("prod", true) })
}

// deleteInOutage deletes a keyspace whose last writes the backup lacks, and then moves the backup.
func deleteInOutage(a *accidentSite) {
	a.suffer("bucket fails", a.beginOutage)
	a.suffer("delete prod", func() { a.deleteKeyspace("prod", false) })
	a.suffer("the backup moves", func() {
		_ = a.moveBackup()
		time.Sleep(2 * time.Minute) // the deletion ends
	})
}

// stepOverHistory leaves some keys only in a replaced keyspace, and others only in the backup, and
// then steps the clocks beyond the expiry of both.
func stepOverHistory(a *accidentSite) {
	a.suffer("the clients write", func() {})
	a.suffer("bucket fails", a.beginOutage)
	a.suffer("restore a file", func() {
		a.restoreOldState("default", false)
		a.endOutage()
	})
	a.suffer("delete prod", func() {
		a.deleteKeyspace("prod", false)
		time.Sleep(firstMaintenance) // the backup marks the keyspace as deleted
	})
	a.suffer("the clocks step", func() { a.stepClocks(clockStep) })
	a.suffer("boot with wrong clocks", a.bootWithWrongClocks)
}

// restoreSource loses the source, and restores it from before writes that its standby has.
func restoreSource(a *accidentSite) {
	a.suffer("images are taken", a.takeImages)
	a.suffer("the site is restored", func() { a.restoreFromImage(oneOf(a.crossing, false, false, true)) })
	a.peer.declareAndFollowAdvice()
}

// foundSourceAgain loses the source, and founds another at new addresses with the same names.
func foundSourceAgain(a *accidentSite) {
	a.suffer("the site is founded again", func() {
		time.Sleep(mirrorRound) // the standby gets the last writes
		a.destroy(a.members()...)
		options := a.options(1, a.addFlags)
		options.Replaces, a.disks = nil, nil
		a.adoptDisks(a.cluster.Beside(options))
		a.reachLevel()
		a.createKeyspaces()
	})
	a.peer.declareAndFollowAdvice()
}

func (a *accidentSite) declareAndFollowAdvice() {
	a.suffer("declare the standby", func() {
		_ = a.declareStandby()
		time.Sleep(2 * mirrorRound)
	})
	a.suffer(followAdvice, a.followStatus)
}
