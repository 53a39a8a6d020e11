//go:build integration

package crossings

import (
	"bytes"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing/synctest"

	"flotilla"
	"flotilla/internal/testutil/sparse"
	"flotilla/server/etcd/etcdtest"
)

// disk is what one node can be started on.
type disk struct {
	// dir is the node's data directory.
	dir string
	// unmounted has the volumes that were at dir before, oldest first.
	unmounted []string
	// image is an earlier copy of dir, or "". The ledger reads it only once it is mounted, so that
	// it hides no loss.
	image string
	// joins says that the node is given the other nodes to join, and not the list of founders.
	joins bool
	// startEmpty is the label of the node's --start-empty, which stays in its settings.
	startEmpty string
	// tlsDir has the node's certificate. If it is "", the node gets a new one at each start.
	tlsDir string
}

// addFlags edits the configuration of a node that starts.
func (a *accidentSite) addFlags(c *flotilla.Config) {
	d := a.disks[c.NodeID]
	if d == nil {
		return // the cluster is being founded
	}
	c.StartEmpty = d.startEmpty
	if d.tlsDir != "" {
		c.TLS, c.TLSDir = nil, d.tlsDir
	}
	if d.joins && len(c.InitialCluster) > 1 {
		for _, id := range without(slices.Sorted(maps.Keys(c.InitialCluster)), c.NodeID) {
			c.Join = append(c.Join, c.InitialCluster[id])
		}
		c.InitialCluster, c.Groups = nil, 0
	}
}

// adoptDisks makes c the site's cluster.
func (a *accidentSite) adoptDisks(c *etcdtest.Cluster) {
	a.adopt(c)
	a.disks, a.refusals = map[flotilla.NodeID]*disk{}, map[flotilla.NodeID]error{}
	for _, id := range c.Running() {
		a.disks[id] = &disk{dir: c.Node(id).Dir}
	}
}

// newVolume returns a path at which nothing is yet.
func (a *accidentSite) newVolume() string {
	return filepath.Join(mustValue(os.MkdirTemp(a.scratch, "volume-")), "data")
}

// unmount stops nodes, and takes their volumes away. Each is left with an empty directory.
func (a *accidentSite) unmount(ids ...flotilla.NodeID) {
	a.stop(ids...)
	for _, id := range ids {
		d, volume := a.disks[id], a.newVolume()
		a.must(os.Rename(d.dir, volume))
		a.must(os.Mkdir(d.dir, 0o700))
		d.unmounted = append(d.unmounted, volume)
		a.addDirectory(volume)
	}
}

// mount puts a volume in the place of a node's directory, which may be mounted again later.
func (a *accidentSite) mount(id flotilla.NodeID, volume string) {
	a.unmount(id)
	d := a.disks[id]
	a.must(os.Remove(d.dir))
	a.must(os.Rename(volume, d.dir))
	d.unmounted = filtered(d.unmounted, func(other string) bool { return other != volume })
}

// remount gives nodes back the volumes that they have lacked longest, and starts them.
func (a *accidentSite) remount(ids ...flotilla.NodeID) {
	for _, id := range ids {
		a.mount(id, a.disks[id].unmounted[0])
	}
	a.start(ids...)
}

// destroy stops nodes, and empties their directories.
func (a *accidentSite) destroy(ids ...flotilla.NodeID) {
	a.stop(ids...)
	a.inject(func() {
		for _, id := range ids {
			a.must(os.RemoveAll(a.disks[id].dir))
			a.must(os.Mkdir(a.disks[id].dir, 0o700))
		}
	})
}

// takeImages copies the directories of all nodes at one instant.
func (a *accidentSite) takeImages() {
	synctest.Wait() // no node writes until the clock goes on
	for _, d := range a.disks {
		d.image = a.newVolume()
		a.must(os.CopyFS(d.image, sparse.DirFS(d.dir)))
	}
}

// revert starts nodes on their images. Their newer volumes are only unmounted.
func (a *accidentSite) revert(ids ...flotilla.NodeID) {
	for _, id := range ids {
		a.mount(id, a.disks[id].image)
		a.disks[id].image = ""
	}
	a.start(ids...)
}

// flush has the running nodes write their keyspaces to their files, as they do after 90 seconds.
func (a *accidentSite) flush() {
	for _, id := range a.cluster.Running() {
		host := a.cluster.Node(id).Host
		for g := range host.View().Live() {
			if machine := a.cluster.Node(id).Keyspaces.Store().Lookup(g.ID); machine != nil {
				_ = machine.Flush() // a replica that is out of service has nothing to write
			}
		}
	}
}

// rot stops a node, and overwrites one key in each file of a folder of its directory.
func (a *accidentSite) rot(id flotilla.NodeID, folder string) {
	a.stop(id)
	a.inject(func() {
		for _, path := range mustValue(filepath.Glob(filepath.Join(a.disks[id].dir, folder, "*"))) {
			content, err := os.ReadFile(path)
			if err != nil {
				continue // a folder
			}
			var offsets []int
			for from := 0; bytes.Contains(content[from:], []byte(writePrefix)); from = offsets[len(offsets)-1] + 1 {
				offsets = append(offsets, from+bytes.Index(content[from:], []byte(writePrefix)))
			}
			if len(offsets) > 0 {
				content[oneOf(a.crossing, offsets...)] = 0
				a.must(os.WriteFile(path, content, 0o600))
			}
		}
	})
}

// loseCatalog stops a node, and removes its catalog or overwrites it.
func (a *accidentSite) loseCatalog(id flotilla.NodeID, leavesFile bool) {
	a.stop(id)
	path := filepath.Join(a.disks[id].dir, "catalog.db")
	a.inject(func() {
		content, err := os.ReadFile(path)
		switch {
		case err != nil: // the directory is empty
		case leavesFile:
			a.must(os.WriteFile(path, bytes.Repeat([]byte{0x55}, len(content)), 0o600))
		default:
			a.must(os.Remove(path))
		}
	})
}

func (a *accidentSite) withUnmounted() []flotilla.NodeID {
	return filtered(a.members(), func(id flotilla.NodeID) bool { return len(a.disks[id].unmounted) > 0 })
}

func (a *accidentSite) withImage() []flotilla.NodeID {
	return filtered(a.members(), func(id flotilla.NodeID) bool { return a.disks[id].image != "" })
}

func hasUnmounted(a *accidentSite) bool { return len(a.withUnmounted()) > 0 }

// remountInTurn is remount as a rolling restart, which leaves each node the time to rejoin.
func (a *accidentSite) remountInTurn(ids ...flotilla.NodeID) {
	for _, id := range ids {
		a.remount(id)
		a.wait(accidentPatience + 2*crossingElection)
	}
}

// damageTo returns the accident that damages a drawn node's directory, and starts it again.
func damageTo(name string, damage func(*accidentSite, flotilla.NodeID)) accident {
	return accident{name, whenever(3, anyTime), func(a *accidentSite) {
		a.flush()
		id := a.drawNode(a.members())
		damage(a, id)
		a.start(id)
	}}
}

var diskAccidents = []accident{
	{"volumes vanish", whenever(8, anyTime), func(a *accidentSite) {
		ids := a.drawSome(a.members())
		a.unmount(ids...)
		a.start(ids...)
	}},
	{"volumes return", whenever(12, hasUnmounted), func(a *accidentSite) {
		a.remount(a.drawSome(a.withUnmounted())...)
	}},
	{"volumes return in turn", whenever(8, hasUnmounted), func(a *accidentSite) {
		a.remountInTurn(a.withUnmounted()...)
	}},
	{"disks are replaced", whenever(4, anyTime), func(a *accidentSite) {
		ids := a.drawSome(a.members())
		a.destroy(ids...)
		a.start(ids...)
	}},
	{"a keyspace's disks are lost", whenever(2, isRunning), func(a *accidentSite) {
		ids := a.votersOf(a.drawName())
		a.note("%v", ids)
		a.destroy(ids...)
	}},
	{
		"images are taken",
		whenever(6, func(a *accidentSite) bool { return len(a.withImage()) == 0 }),
		(*accidentSite).takeImages,
	},
	{"disks revert", whenever(14, func(a *accidentSite) bool { return len(a.withImage()) > 0 }), func(a *accidentSite) {
		ids := a.drawSome(a.withImage())
		if oneOf(a.crossing, false, true) {
			a.note("in place")
			a.destroy(ids...)
		}
		a.revert(ids...)
	}},
	damageTo("a log rots", func(a *accidentSite, id flotilla.NodeID) { a.rot(id, "log") }),
	damageTo("keyspace files rot", func(a *accidentSite, id flotilla.NodeID) { a.rot(id, flotilla.KeyspaceDir) }),
	damageTo("a catalog is lost", func(a *accidentSite, id flotilla.NodeID) {
		a.disks[id].joins = oneOf(a.crossing, false, true)
		a.loseCatalog(id, oneOf(a.crossing, false, true))
	}),
}

// without returns the nodes other than those left out.
func without(all []flotilla.NodeID, leftOut ...flotilla.NodeID) []flotilla.NodeID {
	return filtered(all, func(id flotilla.NodeID) bool { return !slices.Contains(leftOut, id) })
}
