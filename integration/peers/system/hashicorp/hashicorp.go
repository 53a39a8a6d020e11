// Package hashicorp runs the library hashicorp/raft as one of the systems that the benchmark
// compares with flotilla. It runs a single Raft group, whose nodes are in this process and talk
// over plain TCP. Each node has a cache in front of its log. The machine is a system.Table, a map
// that keeps the last command for each key.
package hashicorp

import (
	"context"
	"errors"
	"io"
	"path/filepath"
	"strconv"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	wal "github.com/hashicorp/raft-wal"

	"flotilla/integration/peers/system"
)

// These are the variants that are measured. WAL stores the log with raft-wal and Bolt with
// raft-boltdb, both with the library's default settings. TunedWAL is WAL with the largest batches
// that the library allows.
var (
	WAL      = system.System{Name: "raft-wal", Start: variant{open: openWAL}.start}
	TunedWAL = system.System{Name: "raft-wal-tuned", Start: variant{open: openWAL, tuned: true}.start}
	Bolt     = system.System{Name: "raft-boltdb", Start: variant{open: openBolt}.start}
)

// cachedEntries is the size of the log's cache. It exceeds the number of writes that all clients
// have in flight, so that replication never reads the disk.
const cachedEntries = 4096

type store interface {
	raft.LogStore
	raft.StableStore
}

func openWAL(dir string) (store, error) { return wal.Open(dir) }

func openBolt(dir string) (store, error) {
	return raftboltdb.NewBoltStore(filepath.Join(dir, "raft.db"))
}

type variant struct {
	open  func(dir string) (store, error)
	tuned bool
}

type node struct {
	raft    *raft.Raft
	machine machine
	server  raft.Server
}

// cluster implements system.Cluster. Its methods ignore the number of the group, since there is
// only one.
type cluster [system.Nodes]node

func (v variant) start(_ context.Context, dirs []string, _ int) (system.Cluster, error) {
	var c cluster
	var members raft.Configuration
	for i := range c {
		id := strconv.Itoa(i)
		if err := v.startNode(&c[i], raft.ServerID(id), dirs[i]); err != nil {
			return nil, err
		}
		members.Servers = append(members.Servers, c[i].server)
	}
	return &c, c[0].raft.BootstrapCluster(members).Error()
}

func (v variant) startNode(n *node, id raft.ServerID, dir string) error {
	disk, diskErr := v.open(dir)
	log, logErr := raft.NewLogCache(cachedEntries, disk)
	snapshots, snapshotsErr := raft.NewFileSnapshotStore(dir, 2, io.Discard)
	transport, err := raft.NewTCPTransport("127.0.0.1:0", nil, system.Nodes, 10*time.Second, io.Discard)
	if err := errors.Join(diskErr, logErr, snapshotsErr, err); err != nil {
		return err
	}

	cfg := raft.DefaultConfig()
	cfg.LocalID, cfg.LogLevel = id, "off"
	if v.tuned {
		cfg.BatchApplyCh, cfg.MaxAppendEntries = true, 1024
	}
	n.server = raft.Server{ID: id, Address: transport.LocalAddr()}
	n.raft, err = raft.NewRaft(cfg, &n.machine, log, disk, snapshots, transport)
	return err
}

func (c *cluster) Leaders() []int {
	for i := range c {
		if c[i].raft.State() == raft.Leader {
			return []int{i}
		}
	}
	return nil
}

func (c *cluster) Write(_ context.Context, node, _ int, command []byte) error {
	return c[node].raft.Apply(command, 0).Error()
}

// Read is a linearizable read at the leader. In general a new leader would first need a Barrier, to
// apply the entries of earlier terms. That is not needed here, because each client has had a write
// applied by this leader before it reads.
func (c *cluster) Read(_ context.Context, node, _ int, key []byte) ([]byte, error) {
	if err := c[node].raft.VerifyLeader().Error(); err != nil {
		return nil, err
	}
	return c[node].machine.Get(key), nil
}

func (c *cluster) Counters() map[string]uint64 {
	sums := map[string]uint64{}
	for i := range c {
		sums["entries"] += c[i].raft.LastIndex()
	}
	return sums
}

type machine struct{ system.Table }

func (m *machine) Apply(entry *raft.Log) any {
	m.Put(entry.Data)
	return nil
}

func (m *machine) Snapshot() (raft.FSMSnapshot, error) { return snapshot(m.Save()), nil }

func (m *machine) Restore(state io.ReadCloser) error { return m.Load(state) }

type snapshot []byte

func (s snapshot) Persist(sink raft.SnapshotSink) error {
	if _, err := sink.Write(s); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

func (snapshot) Release() {}
