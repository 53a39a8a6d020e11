package integration

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"syscall"
	"time"

	"flotilla/integration/internal/testbed"
)

// waitTimeout bounds every wait. It only ends a test that hangs, so it is far above what a busy
// machine needs.
const waitTimeout = time.Minute

// Cluster is a cluster of real flotilla processes for a test. It wraps a testbed.Cluster, and names
// its nodes by their ids. Its methods are for one goroutine, except those that only read.
type Cluster struct {
	*testbed.Cluster
	bin   string  // the program that nodes and commands run
	nodes []*node // node i is at index i-1
	// extra are additional flags that each node gets whenever it is started.
	extra []string
	// crashpoints says that the nodes prepared from now on can be made to crash at a named point in
	// their code (CrashAt).
	crashpoints bool
}

// node is a testbed.Node with the settings that a test has made for its next start.
type node struct {
	*testbed.Node
	bin  string // if set, the node runs this program instead of the cluster's
	etcd string // if set, the address at which the node serves etcd's API
}

// Status is the part of /v1/status that tests look at.
type Status struct {
	Epoch uint64 `json:"epoch"`
	Nodes []struct {
		ID       int    `json:"id"`
		State    string `json:"state"`
		Replicas int    `json:"replicas"`
	} `json:"nodes"`
	Groups []struct {
		ID       uint64 `json:"id"`
		Leader   uint64 `json:"leader"`
		Term     uint64 `json:"term"`
		Commit   uint64 `json:"commit"`
		Applied  uint64 `json:"applied"`
		Voters   []int  `json:"voters"`
		Learners []int  `json:"learners"`
		Moving   bool   `json:"moving"`
	} `json:"groups"`
}

// NewCluster prepares n nodes that will found a cluster together, with their files below dir. It
// does not start them. certDir may name the directory of another cluster's certificates, to use
// those. serveFlags are passed to "flotilla serve" at each start of a node.
func NewCluster(dir, certDir string, n int, serveFlags ...string) (*Cluster, error) {
	bin, err := testbed.Flotilla.Path()
	if err != nil {
		return nil, err
	}
	c := &Cluster{bin: bin, extra: serveFlags}
	c.Cluster, err = testbed.New(context.Background(), testbed.Config{
		Dir:         dir,
		CertDir:     certDir,
		Bin:         bin,
		HTTPTimeout: waitTimeout,
	})
	for err == nil && c.Size() < n {
		err = c.Prepare(testbed.Found)
	}
	return c, err
}

// Prepare adds a node with the next id, and does not start it. origin says how it enters the
// cluster, for example as a founder.
func (c *Cluster) Prepare(origin testbed.Origin) error {
	n, err := c.Add(context.Background(), testbed.NodeConfig{Origin: origin, Crashpoints: c.crashpoints})
	if err == nil {
		c.nodes = append(c.nodes, &node{Node: n})
	}
	return err
}

// run executes a program to its end and returns its standard output.
func run(bin string, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*waitTimeout)
	defer cancel()
	out, err := testbed.Output(testbed.Command(ctx, bin, args...))
	return []byte(out), err
}

// Command runs a client command against the running nodes and returns what it printed.
func (c *Cluster) Command(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*waitTimeout)
	defer cancel()
	peers := testbed.Map(c.Running(), func(id int) string { return c.nodes[id-1].Peer })
	return testbed.Output(testbed.Command(ctx, c.bin, c.ClientArgs(peers, waitTimeout, args...)...))
}

// Running returns the ids of the nodes that were started and are not known to have ended. A node
// that has crashed unnoticed is still listed.
func (c *Cluster) Running() (ids []int) {
	for _, n := range c.nodes {
		if n.Started() {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// DataDir is where node id keeps its data.
func (c *Cluster) DataDir(id int) string { return c.nodes[id-1].Data }

func (c *Cluster) logPath(id int) string { return c.nodes[id-1].Log() }

// Size is the number of nodes, running or not.
func (c *Cluster) Size() int { return len(c.nodes) }

// Endpoints lists the nodes' UDP addresses in the order of their ids.
func (c *Cluster) Endpoints() []string { return c.Peers() }

// Start starts node id with the additional environment variables env. It does not wait until the
// node is ready.
func (c *Cluster) Start(id int, env ...string) error {
	n, flags := c.nodes[id-1], c.extra
	if n.Started() {
		return fmt.Errorf("node %d runs already", id)
	}
	if n.etcd != "" {
		flags = append([]string{"--etcd-listen", n.etcd}, flags...)
	}
	return n.StartWith(testbed.Launch{Bin: cmp.Or(n.bin, c.bin), Flags: flags, Env: env})
}

// Kill sends SIGKILL to the given nodes, or to all if none is given, and waits until they
// have ended.
func (c *Cluster) Kill(ids ...int) {
	testbed.Kill(slices.DeleteFunc(c.Members(), func(n *testbed.Node) bool {
		return len(ids) > 0 && !slices.Contains(ids, n.ID)
	})...)
}

// Signal sends sig to node id.
func (c *Cluster) Signal(id int, sig syscall.Signal) error { return c.nodes[id-1].Signal(sig) }

// Get fetches path from node id over HTTP.
func (c *Cluster) Get(id int, path string) (string, error) {
	body, err := c.nodes[id-1].Get(context.Background(), path)
	return string(body), err
}

// Metric fetches the metrics of node id, and returns the sum of the samples that have the given
// name and labels. A label is written as in `reason="full"`.
func (c *Cluster) Metric(id int, name string, labels ...string) (float64, error) {
	return c.nodes[id-1].Metric(context.Background(), name, labels...)
}

// Status returns the cluster's status as node id knows it, without asking its peers.
func (c *Cluster) Status(id int) (Status, error) {
	var st Status
	body, err := c.Get(id, "/v1/status?local")
	if err != nil {
		return st, err
	}
	return st, json.Unmarshal([]byte(body), &st)
}

// Leader returns the leader of a group as node id sees it, 0 when it sees none.
func (c *Cluster) Leader(id int, group uint64) (leader int, term uint64, err error) {
	st, err := c.Status(id)
	if err != nil {
		return 0, 0, err
	}
	for _, g := range st.Groups {
		if g.ID == group {
			return int(g.Leader), g.Term, nil
		}
	}
	return 0, 0, fmt.Errorf("node %d lists no group %d", id, group)
}
