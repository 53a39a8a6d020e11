//go:build integration

package crossings

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/server/etcd/etcdtest"
)

// A node that gets a wrong volume, or none, must serve nothing from it. The ledger would miss that,
// since the right volume still has all keys. So these accidents have checks of their own.

var volumeAccidents = []accident{
	{"a foreign volume is mounted", whenever(3, allServe), (*accidentSite).mountForeignVolume},
	{"the founders boot without volumes", whenever(3, allServe), (*accidentSite).bootWithoutVolumes},
}

// TestAccidents draws these steps among all others.
func TestWrongVolumes(t *testing.T) {
	for _, step := range volumeAccidents {
		t.Run(step.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := newRun(t, *firstCrossingSeed).beginAccidents(opening{nodes: 3}, map[string]int{})
				a.suffer(step.name, func() { step.do(a) })
				if !allServe(a) {
					a.failf("the cluster does not go on with its own volumes")
				}
			})
		})
	}
}

func (a *accidentSite) isServing(id flotilla.NodeID) bool {
	node := a.cluster.Node(id)
	return node != nil && node.Host.Err() == nil && node.Host.Serving()
}

func allServe(a *accidentSite) bool {
	return a.runs() && !a.partitioned() && len(filtered(a.members(), a.isServing)) == len(a.members())
}

// foreignDirectory returns the data directory of another cluster, with a snapshot of a keyspace.
func (a *accidentSite) foreignDirectory() string {
	other := a.cluster.Beside(etcdtest.Options{})
	id, node := other.Create("default"), other.Node(1)
	a.must(errOf(node.Host.Group(id).Export(a.ctx(), io.Discard)))
	other.Kill(1)
	return node.Dir
}

// mountForeignVolume starts a node with one folder of another cluster, and then with its own again.
func (a *accidentSite) mountForeignVolume() {
	id, part := a.drawNode(a.members()), oneOf(a.crossing, "snap", "log", flotilla.KeyspaceDir, "recv")
	a.note("as %s", part)
	place, foreign := filepath.Join(a.disks[id].dir, part), filepath.Join(a.foreignDirectory(), part)
	a.stop(id)
	own := a.newVolume()
	a.must(os.MkdirAll(place, 0o700))
	a.must(errors.Join(os.Rename(place, own), os.Symlink(foreign, place)))

	before := describeFiles(foreign)
	a.start(id)
	if !errors.As(a.refusals[id], new(*flotilla.UnsafeError)) {
		a.failf("node %d does not refuse the %s of another cluster: %v", id, part, a.refusals[id])
	}
	if after := describeFiles(foreign); after != before {
		a.failf("node %d has changed the other cluster's files from\n%sto\n%s", id, before, after)
	}

	a.must(errors.Join(os.Remove(place), os.Rename(own, place)))
	a.start(id)
}

// bootWithoutVolumes starts all nodes on empty directories, and then on their own again. Unlike in
// the step "volumes vanish", their certificates are files that outlast the volumes.
func (a *accidentSite) bootWithoutVolumes() {
	all, hosts := a.members(), []string{"127.0.0.1", etcdtest.Domain, "*." + etcdtest.Domain}
	a.stop(all...)
	for _, id := range all {
		d := a.disks[id]
		d.tlsDir = a.newVolume()
		a.must(mustValue(a.cluster.CA.IssueNode("test", id, hosts, time.Hour)).WriteDir(d.tlsDir))
		defer func() { d.tlsDir = "" }()
	}
	a.start(all...)
	a.supervise()

	a.unmount(all...)
	a.start(all...)
	a.wait(accidentPatience)
	if slices.ContainsFunc(all, a.isServing) {
		a.failf("the nodes %v serve a second, empty cluster", filtered(all, a.isServing))
	}

	for _, id := range all {
		unmounted := a.disks[id].unmounted
		a.mount(id, unmounted[len(unmounted)-1])
	}
	a.start(all...)
}
