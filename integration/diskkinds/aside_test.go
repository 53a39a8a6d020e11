package diskkinds_test

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"flotilla"
	"flotilla/quictransport/quictest"
	"flotilla/salvage"
)

const loneAddr = "127.0.0.1:7400"

// listen returns a socket at loneAddr, in a network of its own.
func listen(t testing.TB) net.PacketConn {
	network := quictest.NewNetwork(0)
	t.Cleanup(network.Close)
	return network.Listen(t, loneAddr)
}

// wantSalvaged checks that a cluster which is salvaged from dirs has all commands of a group.
func (c *cluster) wantSalvaged(group flotilla.GroupID, want salvage.Verdict, dirs ...string) {
	c.t.Helper()
	dir := c.t.TempDir()
	archive := filepath.Join(dir, "archive")
	report, err := salvage.Save(c.ctx(), salvage.Config{
		Dirs: dirs, Archive: archive, DiskKinds: c.kinds(), AcceptLoss: true, AcceptEmpty: true,
	})
	check(c.t, err)
	if !slices.ContainsFunc(report.Groups, func(g salvage.Group) bool { return g.ID == group && g.Verdict == want }) {
		c.t.Errorf("group %d is not %s in %+v", group, want, report)
	}
	if left, _ := os.ReadDir(dir); len(left) != 1 {
		c.t.Errorf("salvage has left %v", left)
	}

	cfg := flotilla.Config{
		Dir: filepath.Join(dir, "data"), CADir: filepath.Join(dir, "ca"), Conn: listen(c.t), DiskKinds: c.kinds(),
	}
	_, err = flotilla.Restore(c.ctx(), flotilla.RestoreConfig{
		Archive: archive, Dir: cfg.Dir, CADir: cfg.CADir, NodeID: 1, Nodes: map[flotilla.NodeID]string{1: loneAddr},
	})
	check(c.t, err)
	node, err := flotilla.Open(c.ctx(), cfg)
	check(c.t, err)
	defer func() { check(c.t, node.Kill()) }()
	got, err := node.Group(group).QueryWait(c.ctx(), nil)
	if want := fmt.Sprint(c.written[group] * commandBytes); string(got) != want {
		c.t.Errorf("the salvaged group answers %q, %v; want %s", got, err, want)
	}
}

func TestSalvageReadsTheDirectories(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.start(3)
		group := c.createGroup()
		c.write(group, manyCommands)
		behind := filepath.Join(c.dirOf(1, group), stateFile)
		older, err := os.ReadFile(behind)
		check(t, err)
		c.write(group, 1)
		for _, id := range c.Running() {
			c.Kill(id)
		}
		// One machine has lost its last write, which only the logs have, and the other is corrupt.
		check(t, os.WriteFile(behind, older, 0o600))
		check(t, os.WriteFile(filepath.Join(c.dirOf(2, group), stateFile), []byte(garbage), 0o600))

		opens := c.opensOf(c.dirOf(1, group))
		c.wantSalvaged(group, salvage.Complete, c.Dir(1), c.Dir(2))
		if c.opensOf(c.dirOf(1, group)) != opens {
			t.Error("salvage has opened the node's own directory")
		}
	})
}

func TestForcedReplacementSetsTheDirectoryAside(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.start(3)
		c.write(1, manyCommands)
		_, err := c.Node(1).Admin().ForceReplaceGroup(c.ctx(), 1)
		check(t, err)
		for _, id := range c.Running() {
			c.eventually("the directory is erased", func() bool { return !c.hasLeftovers(id, 1) })
			c.onlyFolder(id, "recovery", 1)
		}

		folder, _ := c.onlyFolder(2, "recovery", 1)
		if len(folder.Groups) != 1 || folder.Groups[0].ID != 1 || folder.Bytes < manyCommands*commandBytes {
			t.Errorf("the folder is listed as %+v", folder)
		}
		saved := filepath.Join(t.TempDir(), "saved")
		check(t, c.Node(2).SaveAside(c.ctx(), folder.Path, saved))
		check(t, c.Node(2).DiscardAside(c.ctx(), folder))
		if left := c.listAside(2); len(left) > 0 {
			t.Errorf("after the discard, the node lists %+v", left)
		}
		c.wantSalvaged(1, salvage.Uncertain, saved)
	})
}
