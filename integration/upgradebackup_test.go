//go:build e2e && upgrade

package integration

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
)

// TestUpgradeKeepsACloneOut upgrades three nodes one by one, and finalizes the upgrade. At each
// step the backup must get a further write. Clones of the disks from before the upgrade run all the
// while, start halfway, and start afterwards with either program. None may get into the backup.
func TestUpgradeKeepsACloneOut(t *testing.T) {
	out, err := exec.Command("unshare", "--map-root-user", "--net", "ip", "link", "set", "lo", "up").CombinedOutput()
	testenv.Require(t, err == nil, "a network namespace: %v: %s", err, out)

	c := startOlderKeyspaceCluster(t, 3)
	newBinary := c.bin
	c.bin = *oldBinary
	k := c.newKeyspace(t, "team")
	c.mustCommand(t, "backup", "configure", "--to", c.Path("backup"))
	c.writeToBackup(t, k)
	c.copyDisks(t, "throughout", "halfway", "older", "newer")

	throughout := c.startClone(t, "throughout", *oldBinary)
	c.awaitExcluded(t, throughout)
	for id := 1; id <= c.Size(); id++ {
		c.changeProgram(t, id, newBinary)
		c.lead(t, 0, id)
		c.writeToBackup(t, k)
		if id == 1 {
			halfway := c.startClone(t, "halfway", *oldBinary)
			c.awaitExcluded(t, halfway)
			halfway.stop()
		}
	}
	numberedKeys := func() []string {
		keys, _ := filepath.Glob(c.Path("backup/heartbeats/*/*")) // The pattern is well-formed.
		return keys
	}
	if keys := numberedKeys(); len(keys) > 0 {
		t.Errorf("before the upgrade is finalized, the heartbeat has the keys %v", keys)
	}

	c.bin = newBinary
	c.finalize(t)
	c.eventually(t, "the heartbeat changes its key", func() error {
		if len(numberedKeys()) == 0 {
			return errors.New("it has only the first")
		}
		return nil
	})
	older, newer := c.startClone(t, "older", *oldBinary), c.startClone(t, "newer", newBinary)
	for _, lab := range []labClone{older, newer, throughout} {
		c.awaitExcluded(t, lab)
	}

	c.writeToBackup(t, k)
	c.expectOneTimeline(t)
	c.mustCommand(t, "backup", "verify")
	for id := 1; id <= c.Size(); id++ {
		if isExcluded(c.DataDir(id)) {
			t.Errorf("node %d has taken a clone for its original", id)
		}
	}
}

// writeToBackup writes a key, and waits until the backup has it.
func (c *testCluster) writeToBackup(t *testing.T, k keyspace) {
	t.Helper()
	var answer etcdAnswer
	c.eventually(t, "a write", func() (err error) {
		answer, err = callEtcd(t.Context(), c.nodes[0].etcd, k.name, "", "kv/put", fields{"key": []byte("k")})
		return err
	})
	revision, _ := strconv.ParseInt(answer.Header.Revision, 10, 64)
	c.poll(t, "the backup gets a write", time.Second, func() error {
		list, err := c.Command("backup", "list", k.name, "-o", "json")
		for _, span := range regexp.MustCompile(`"to_revision":(\d+)`).FindAllStringSubmatch(list, -1) {
			if to, _ := strconv.ParseInt(span[1], 10, 64); to >= revision {
				return nil
			}
		}
		return fmt.Errorf("revision %d is not in %s: %v", revision, list, err)
	})
}

// copyDisks copies the data directories of the running nodes, once for each of the clones names.
func (c *testCluster) copyDisks(t *testing.T, names ...string) {
	t.Helper()
	for _, n := range c.nodes {
		must(t, n.Signal(syscall.SIGSTOP))
	}
	for _, name := range names {
		must(t, os.Mkdir(c.Path(name), 0o700))
		for _, n := range c.nodes {
			_, err := run("cp", "-a", n.Data, filepath.Join(c.Path(name), strconv.Itoa(n.ID)))
			must(t, err)
		}
	}
	for _, n := range c.nodes {
		must(t, n.Signal(syscall.SIGCONT))
	}
}

// labClone is a cluster on copied disks. It has a network of its own, and reaches the backup.
type labClone struct {
	dir  string
	stop func()
}

func (c *testCluster) startClone(t *testing.T, name, bin string) labClone {
	t.Helper()
	const script = `ip link set lo up
		bin=$1; shift
		while [ $# -gt 0 ]; do
			"$bin" serve --data "$1" --tls-dir "$2" --listen "$3" --http "$4" >"$1.log" 2>&1 &
			shift 4
		done
		wait`
	// The nodes end with the shell, which is the first process of their namespace.
	args := []string{"--map-root-user", "--net", "--pid", "--kill-child", "sh", "-c", script, "sh", bin}
	for _, n := range c.nodes {
		args = append(args, filepath.Join(c.Path(name), strconv.Itoa(n.ID)), n.TLSDir, n.Peer, n.HTTP)
	}
	cmd := exec.Command("unshare", args...)
	must(t, cmd.Start())
	stop := func() {
		_ = cmd.Process.Kill() // It may have been stopped before.
		_ = cmd.Wait()
	}
	t.Cleanup(stop)
	return labClone{c.Path(name), stop}
}

// awaitExcluded waits until each node of a clone has noted that it must stay out of the backup.
func (c *testCluster) awaitExcluded(t *testing.T, lab labClone) {
	t.Helper()
	c.poll(t, "the clone "+filepath.Base(lab.dir)+" stays out", time.Second, func() error {
		for _, n := range c.nodes {
			if dir := filepath.Join(lab.dir, strconv.Itoa(n.ID)); !isExcluded(dir) {
				log, _ := os.ReadFile(dir + ".log")
				return fmt.Errorf("node %d has not seen its original:\n%s", n.ID, log)
			}
		}
		return nil
	})
}

func isExcluded(dataDir string) bool {
	// Most nodes have no such file.
	names, _ := os.ReadFile(filepath.Join(dataDir, "backup-excluded"))
	return strings.Contains(string(names), "heartbeats/")
}
