//go:build integration

package library_test

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/quictest"
	"flotilla/server"
)

var machineMiB = flag.Int("machine-mib", 16, "state in TestMachineOnDiskTakesItsSize; the promise is shown with 1024")

const (
	largeBlob = 64 << 10
	// blobNodeEnv makes the test program a node. Its value is a blobNode in JSON.
	blobNodeEnv = "LIBRARY_TEST_BLOB_NODE"
)

// blobNode describes a node on a real socket whose group 1 is a machine of type blobs.
type blobNode struct {
	ID flotilla.NodeID
	// Disk has the data directory and the machine's file.
	Disk, CADir, Addr string
	Founders          map[flotilla.NodeID]string
	Join              []string
	StateBytes        int64

	machine *blobs
	server  *server.Service
}

func (n *blobNode) dataDir() string     { return filepath.Join(n.Disk, "data") }
func (n *blobNode) machineFile() string { return filepath.Join(n.Disk, "blobs.db") }

func (n *blobNode) open(t *testing.T) {
	t.Helper()
	check(t, os.MkdirAll(n.Disk, 0o700))
	machine, err := openBlobs(n.machineFile())
	check(t, err)
	// With 1 GiB, the threshold and the election timeout are the defaults.
	// A timeout below that of the other tests would let a busy machine depose leaders.
	election := max(500*time.Millisecond, time.Duration(n.StateBytes>>20)*time.Second/1024)
	cfg := flotilla.Config{
		NodeID: n.ID, Dir: n.dataDir(), CADir: n.CADir, Listen: n.Addr, InitialCluster: n.Founders, Join: n.Join,
		Heartbeat: election / 10, ElectionTimeout: election,
		SnapshotThreshold: n.StateBytes / 16, SnapshotRate: 1 << 30,
		NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return machine },
	}
	if n.Founders != nil {
		cfg.Groups = 1
	}
	n.machine = machine
	n.server, err = server.Open(t.Context(), cfg, server.Config{})
	check(t, err)
	t.Cleanup(func() { n.close(t) })
}

func (n *blobNode) close(t *testing.T) {
	if n.server != nil {
		check(t, errors.Join(n.server.Close(context.Background()), n.machine.db.Close()))
		n.server = nil
	}
}

// spawn runs the node in a process of its own, and returns a function that sends it SIGKILL.
func (n *blobNode) spawn(t *testing.T) (kill func()) {
	description, err := json.Marshal(n)
	check(t, err)
	child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), blobNodeEnv+"="+string(description))
	child.Stdout, child.Stderr = os.Stderr, os.Stderr
	_, err = child.StdinPipe() // the child ends when this process does
	check(t, errors.Join(err, child.Start()))
	kill = sync.OnceFunc(func() {
		_ = child.Process.Kill() // the state below shows a failure
		_ = child.Wait()
		if child.ProcessState.Exited() {
			t.Errorf("node %d has ended by itself: %v", n.ID, child.ProcessState)
		}
	})
	t.Cleanup(kill)
	return kill
}

// await polls until problem returns nil. The time allowed grows with the state.
func (n *blobNode) await(t *testing.T, problem func() error) {
	t.Helper()
	deadline := time.Now().Add(time.Minute + time.Duration(n.StateBytes>>22)*time.Second)
	for err := problem(); err != nil; err = problem() {
		if time.Now().After(deadline) {
			t.Fatalf("node %d: %v", n.ID, err)
		}
		sleepFor(t, 50*time.Millisecond)
	}
}

// awaitState waits until the node votes in group 1, and its own machine has the state want.
func (n *blobNode) awaitState(t *testing.T, want string) {
	t.Helper()
	n.await(t, func() error {
		replica, _ := n.server.Replica(1)
		if replica.Err != nil || replica.Leader == 0 || !replica.Members.IsVoter(n.ID) {
			return fmt.Errorf("its replica is %+v", replica)
		}
		if got, err := n.machine.Query(nil); err != nil || string(got) != want {
			return fmt.Errorf("its state is %s, %v; want %s", got, err, want)
		}
		return nil
	})
}

// sizes returns the bytes of the machine's file, and those of all the node's files beside the log.
func (n *blobNode) sizes() (machine, total float64) {
	_ = filepath.WalkDir(n.Disk, func(path string, entry fs.DirEntry, err error) error {
		if path == filepath.Join(n.dataDir(), "log") {
			return fs.SkipDir
		}
		if err != nil { // the running node has removed it
			return nil
		}
		if info, err := entry.Info(); err == nil && !entry.IsDir() {
			total += float64(info.Size())
			if path == n.machineFile() {
				machine = float64(info.Size())
			}
		}
		return nil
	})
	return machine, total
}

// awaitSize waits until the nodes take at most 1.2 times the size of their machine beside the log.
func awaitSize(t *testing.T, when string, nodes ...*blobNode) {
	t.Helper()
	for _, n := range nodes {
		n.await(t, func() error {
			if machine, total := n.sizes(); total > 1.2*machine {
				return fmt.Errorf("%s, it takes %.3f times its machine's file", when, total/machine)
			}
			return nil
		})
		machine, total := n.sizes()
		t.Logf("%s: node %d takes %.3f times its machine's file, and %.3f times the blobs in that",
			when, n.ID, total/machine, total/float64(n.StateBytes))
	}
}

// storeBlobs stores the blobs from to to-1 through n, several at a time.
func storeBlobs(t *testing.T, n *blobNode, from, to int) {
	const writers = 8
	var writing sync.WaitGroup
	for w := range writers {
		writing.Go(func() {
			for i := from + w; i < to; i += writers {
				command := string(blobCommand(i, largeBlob))
				_, err := propose(n.server.Host, 1, command)
				for flotilla.CodeOf(err) == flotilla.CodeUnknownOutcome {
					_, err = propose(n.server.Host, 1, command)
				}
				if err != nil {
					t.Errorf("blob %d: %v", i, err)
					return
				}
			}
		})
	}
	writing.Wait()
}

// newBlobNodes describes n nodes, of which the first founders start the cluster and the rest join.
func newBlobNodes(t *testing.T, caDir string, n, founders int) (nodes []*blobNode) {
	addrs := map[flotilla.NodeID]string{}
	for i := range n {
		socket := quictest.Loopback(t)
		defer socket.Close()
		node := &blobNode{
			ID: flotilla.NodeID(i + 1), Disk: t.TempDir(), CADir: caDir, Addr: socket.LocalAddr().String(),
			StateBytes: int64(*machineMiB) << 20,
		}
		if i < founders {
			addrs[node.ID], node.Founders = node.Addr, addrs
		} else {
			node.Join = []string{nodes[0].Addr}
		}
		nodes = append(nodes, node)
	}
	return nodes
}

// A machine with StateSize takes little more than its size beside the log, and survives kill -9, a
// lost file, a lost disk, a new replica, and a backup with its restore.
func TestMachineOnDiskTakesItsSize(t *testing.T) {
	if description := os.Getenv(blobNodeEnv); description != "" {
		var n blobNode
		check(t, json.Unmarshal([]byte(description), &n))
		n.open(t)
		_, _ = io.Copy(io.Discard, os.Stdin)
		return
	}
	// Under the race detector this test's load would starve the clusters of other tests.
	if !testenv.Race() {
		t.Parallel()
	}

	caDir := filepath.Join(t.TempDir(), "ca")
	nodes := newBlobNodes(t, caDir, 4, 3)
	one, two, three, four := nodes[0], nodes[1], nodes[2], nodes[3]
	count := int(one.StateBytes / largeBlob)
	want := blobSummary(count, largeBlob)
	one.open(t)
	two.open(t)
	kill := three.spawn(t)
	check(t, one.server.WaitReady(t.Context()))

	// Node 3 is killed in the middle of the writes, when it has made references already.
	var writing sync.WaitGroup
	defer writing.Wait()
	storeBlobs(t, one, 0, count/2)
	writing.Go(func() { storeBlobs(t, one, count/2, count) })
	three.await(t, func() error {
		if machine, _ := three.sizes(); machine < 0.6*float64(three.StateBytes) {
			return fmt.Errorf("it has stored only %.0f bytes", machine)
		}
		return nil
	})
	kill()
	three.open(t)
	writing.Wait()
	for _, n := range nodes[:3] {
		n.awaitState(t, want)
	}
	awaitSize(t, "after the writes and kill -9", one, two, three)

	two.close(t)
	check(t, os.Remove(two.machineFile()))
	two.open(t)
	two.awaitState(t, want)

	three.close(t)
	check(t, os.RemoveAll(three.Disk))
	three.Founders, three.Join = nil, []string{one.Addr}
	three.open(t)
	three.awaitState(t, want)

	four.open(t)
	check(t, four.server.WaitReady(t.Context()))
	check(t, one.server.Admin().Set(t.Context(), "replication", "4"))
	four.awaitState(t, want)

	archive := filepath.Join(t.TempDir(), "backup")
	check(t, one.server.Backup(t.Context(), archive))
	awaitSize(t, "after a lost file, a lost disk, a new replica and a backup", nodes...)
	for _, n := range nodes {
		n.close(t)
		check(t, os.RemoveAll(n.Disk))
	}

	restored, stopped := newBlobNodes(t, caDir, 2, 2), time.Now()
	for _, n := range restored {
		_, err := flotilla.Restore(t.Context(), flotilla.RestoreConfig{
			Archive: archive, Dir: n.dataDir(), NodeID: n.ID, CADir: caDir, Nodes: n.Founders,
			BumpTime: stopped,
		})
		check(t, err)
		n.Founders = nil
		n.open(t)
	}
	for _, n := range restored {
		n.awaitState(t, want)
	}
	awaitSize(t, "after a restore", restored...)
}
