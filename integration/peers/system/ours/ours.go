// Package ours adapts flotilla to the benchmark that compares it with other Raft libraries. It
// implements system.Cluster with flotilla hosts that all run in this process, on loopback and with
// default settings.
//
// The benchmark counts nodes and groups from 0. flotilla counts nodes from 1, and data groups from
// 1 too, because group 0 is its catalog. So the methods add or subtract 1.
package ours

import (
	"bytes"
	"context"
	"io"
	"net"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla"
	"flotilla/integration/peers/system"
	"flotilla/quictransport"
	"flotilla/quictransport/pki"
)

// System describes flotilla to the benchmark. It can run many groups, and a follower forwards
// writes to the leader.
var System = system.System{Name: "flotilla", ManyGroups: true, Forwards: true, Start: start}

type cluster struct {
	hosts  [system.Nodes]*flotilla.Host
	groups int
}

func start(ctx context.Context, dirs []string, groups int) (system.Cluster, error) {
	ca, err := pki.CreateCA("flotilla")
	if err != nil {
		return nil, err
	}

	addrs := map[flotilla.NodeID]string{}
	var configs []flotilla.Config
	for id := flotilla.NodeID(1); id <= system.Nodes; id++ {
		conn, err := net.ListenPacket("udp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		addrs[id] = conn.LocalAddr().String()
		configs = append(configs, flotilla.Config{
			Dir:            dirs[id-1],
			NodeID:         id,
			Conn:           conn,
			InitialCluster: addrs,
			Groups:         groups,
			NewMachine:     func(flotilla.GroupID) flotilla.StateMachine { return &machine{} },
		})
	}

	c := &cluster{groups: groups}
	// Open the nodes in parallel, because none serves before it has reached the others. All configs
	// share the map addrs, which is complete by now.
	var opening errgroup.Group
	for n, cfg := range configs {
		opening.Go(func() (err error) {
			c.hosts[n], err = open(ctx, ca, cfg)
			return err
		})
	}
	if err := opening.Wait(); err != nil {
		return nil, err
	}
	// Below the top upgrade level, the newest paths would not be measured.
	return c, system.Await(ctx, "the top upgrade level", func() bool {
		status := c.hosts[0].Admin().UpgradeStatus()
		return status.Level == status.Top
	})
}

// open issues a certificate for a node, starts the node, and waits until it serves.
func open(ctx context.Context, ca *pki.Authority, cfg flotilla.Config) (*flotilla.Host, error) {
	bundle, err := ca.IssueNode("flotilla", cfg.NodeID, []string{"127.0.0.1"}, 24*time.Hour)
	if err != nil {
		return nil, err
	}
	if err := bundle.WriteDir(filepath.Join(cfg.Dir, "tls")); err != nil {
		return nil, err
	}
	host, err := flotilla.Open(ctx, cfg)
	if err != nil {
		return nil, err
	}
	return host, system.Await(ctx, "a node to serve", host.Serving)
}

// Leaders returns the leading node of each data group, or nil if some group has no lasting leader
// yet. A leader is lasting only if it is the group's preferred leader in the catalog. The cluster
// would replace any other leader during the measurement.
func (c *cluster) Leaders() (leaders []int) {
	view := c.hosts[0].View()
	for _, g := range c.hosts[0].Replicas() {
		if placed, _ := view.FindGroup(g.ID); g.ID != 0 && g.Leader != 0 && g.Leader == placed.Leader {
			leaders = append(leaders, int(g.Leader-1))
		}
	}
	if len(leaders) < c.groups {
		return nil
	}
	return leaders
}

func (c *cluster) Write(ctx context.Context, node, group int, command []byte) error {
	_, err := c.hosts[node].Group(flotilla.GroupID(group+1)).Propose(ctx, command)
	return err
}

func (c *cluster) Read(ctx context.Context, node, group int, key []byte) ([]byte, error) {
	return c.hosts[node].Group(flotilla.GroupID(group+1)).Query(ctx, key)
}

// Counters returns statistics for the benchmark's report, summed over all nodes.
func (c *cluster) Counters() map[string]uint64 {
	sums := map[string]uint64{}
	for _, h := range c.hosts {
		s := h.Stats()
		sums["commits"] += s.Log.Commits
		sums["syncs"] += s.Log.Fdatasyncs
		sums["entries"] += s.Engine.CommitEntries
		sums["turns"] += s.Engine.Turns
		sums["messages"] += s.Engine.MessagesOut
		sums["hops"] += s.Engine.Forwarded
		for _, lane := range []quictransport.LaneStats{s.Transport.Control, s.Transport.Append, s.Transport.Forward} {
			sums["frames"] += lane.SentFrames
			sums["sent B"] += lane.SentBytes
		}
	}
	return sums
}

// machine is the replicated state machine. It wraps system.Table, the key-value table that all
// compared libraries use.
type machine struct{ system.Table }

func (m *machine) Apply(batch []flotilla.Command) ([][]byte, error) {
	for _, c := range batch {
		m.Put(c.Data)
	}
	return nil, nil
}

func (m *machine) Query(key []byte) ([]byte, error) { return m.Get(key), nil }

func (m *machine) Freeze() (flotilla.Frozen, error) {
	return frozen{bytes.NewReader(m.Save())}, nil
}

func (m *machine) Restore(_ flotilla.Index, state io.Reader) error { return m.Load(state) }

type frozen struct{ io.WriterTo }

func (frozen) Close() error { return nil }
