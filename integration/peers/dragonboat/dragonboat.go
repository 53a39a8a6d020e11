package main

// This file runs dragonboat as a system of the benchmark. The nodes are in this process and talk
// over plain TCP. They take no snapshots, which only helps them. The benchmark counts nodes and
// groups from 0, and dragonboat counts its replicas and shards from 1.

import (
	"context"
	"io"
	"net"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/client"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/logger"
	"github.com/lni/dragonboat/v4/plugin/tan"
	"github.com/lni/dragonboat/v4/statemachine"

	"flotilla/integration/peers/system"
)

// Dragonboat has two logs, and which is faster depends on the load. So both are measured.
var (
	withTan    = variant("dragonboat-tan", tan.Factory)
	withPebble = variant("dragonboat-pebble", nil)
)

// variant returns dragonboat with the given log. A nil log is the default one, Pebble.
func variant(name string, log config.LogDBFactory) system.System {
	expert := config.GetDefaultExpertConfig()
	expert.LogDBFactory = log
	// The default buffers have 128 MiB each, and a node has at least 16 of them.
	expert.LogDB = config.GetSmallMemLogDBConfig()
	// With one store and one worker instead of 16, all groups share Pebble's syncs. Tan has a file
	// for each group, so it keeps its workers, which sync in parallel.
	if log == nil {
		expert.LogDB.Shards = 1
		expert.Engine.ExecShards = 1
		expert.Engine.CommitShards = 1
		expert.Engine.ApplyShards = 1
	}

	return system.System{
		Name:       name,
		ManyGroups: true,
		Forwards:   true,
		Start: func(_ context.Context, dirs []string, groups int) (system.Cluster, error) {
			return start(expert, dirs, groups)
		},
	}
}

type cluster struct {
	hosts [system.Nodes]*dragonboat.NodeHost
	// sessions has a session for each group. They are of the cheaper kind, which does not
	// recognize repeated commands.
	sessions []*client.Session
}

func start(expert config.ExpertConfig, dirs []string, groups int) (system.Cluster, error) {
	loggers := []string{"config", "dragonboat", "logdb", "pebblekv", "raft", "rsm", "settings", "tan", "transport"}
	for _, name := range loggers {
		logger.GetLogger(name).SetLevel(logger.ERROR)
	}

	var c cluster
	members := map[uint64]dragonboat.Target{}
	for n := range c.hosts {
		addr, err := freeAddress()
		if err != nil {
			return nil, err
		}
		members[uint64(n+1)] = addr
		c.hosts[n], err = dragonboat.NewNodeHost(config.NodeHostConfig{
			NodeHostDir:    dirs[n],
			RaftAddress:    addr,
			RTTMillisecond: 100,
			Expert:         expert,
		})
		if err != nil {
			return nil, err
		}
	}

	for group := range groups {
		if err := c.startGroup(uint64(group+1), members); err != nil {
			return nil, err
		}
	}
	return &c, nil
}

// freeAddress returns an unused address on loopback. Dragonboat cannot be given a listener.
func freeAddress() (string, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	return listener.Addr().String(), listener.Close()
}

func (c *cluster) startGroup(shard uint64, members map[uint64]dragonboat.Target) error {
	newMachine := func(_, _ uint64) statemachine.IStateMachine { return &machine{} }
	for n, host := range c.hosts {
		cfg := config.Config{
			ShardID:      shard,
			ReplicaID:    uint64(n + 1),
			HeartbeatRTT: 1,
			ElectionRTT:  10,
			CheckQuorum:  true,
			PreVote:      true,
			Quiesce:      true,
		}
		if err := host.StartReplica(members, false, newMachine, cfg); err != nil {
			return err
		}
	}
	c.sessions = append(c.sessions, c.hosts[0].GetNoOPSession(shard))
	return nil
}

func (c *cluster) Leaders() (leaders []int) {
	for group := range c.sessions {
		leader, _, known, err := c.hosts[0].GetLeaderID(uint64(group + 1))
		if err != nil || !known {
			return nil
		}
		leaders = append(leaders, int(leader-1))
	}
	return leaders
}

func (c *cluster) Write(ctx context.Context, node, group int, command []byte) error {
	_, err := c.hosts[node].SyncPropose(ctx, c.sessions[group], command)
	return err
}

func (c *cluster) Read(ctx context.Context, node, group int, key []byte) ([]byte, error) {
	value, err := c.hosts[node].SyncRead(ctx, uint64(group+1), key)
	if err != nil {
		return nil, err
	}
	return value.([]byte), nil
}

func (c *cluster) Counters() map[string]uint64 { return nil }

type machine struct{ system.Table }

func (m *machine) Update(entry statemachine.Entry) (statemachine.Result, error) {
	m.Put(entry.Cmd)
	return statemachine.Result{}, nil
}

func (m *machine) Lookup(key any) (any, error) { return m.Get(key.([]byte)), nil }

func (m *machine) SaveSnapshot(w io.Writer, _ statemachine.ISnapshotFileCollection, _ <-chan struct{}) error {
	_, err := w.Write(m.Save())
	return err
}

func (m *machine) RecoverFromSnapshot(r io.Reader, _ []statemachine.SnapshotFile, _ <-chan struct{}) error {
	return m.Load(r)
}

func (m *machine) Close() error { return nil }
