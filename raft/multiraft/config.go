package multiraft

import (
	"cmp"
	"errors"
	"fmt"
	"runtime"
	"time"

	"flotilla/raft/wire"
)

// Config configures an engine, which runs all Raft groups of one node. An optional field left at
// zero gets the default that its comment names.
//
// A "machine" is the state machine of a group. Group 0 holds the cluster's catalog, and all others
// are data groups. GroupConfig has the settings of a single group.
type Config struct {
	// Self is this node.
	Self wire.NodeID
	// Workers is the number of goroutines that run the groups' Raft cores. ApplyWorkers is the
	// number of goroutines that run their state machines. Both default to GOMAXPROCS, but at most
	// 8. ApplyWorkers defaults to at least 2.
	Workers      int
	ApplyWorkers int
	// MaxApplyWorkers bounds the goroutines that run the machines of data groups. While groups wait
	// for such a goroutine, the engine starts more than ApplyWorkers, up to this number. The same
	// bound applies to the goroutines that write snapshots. Default 256, or ApplyWorkers if that
	// is more.
	MaxApplyWorkers int
	// Stamp appends up to 16 bytes, such as a timestamp, to a command. It is called only for groups
	// that set GroupConfig.Stamped, after GroupConfig.Vet has checked the command, and just before
	// this node proposes it. A command that is then forwarded to another leader is stamped there
	// again. Stamp must not block or panic.
	Stamp func(command []byte) []byte
	// NoGoexit promises that no machine and no GroupConfig.Vet calls runtime.Goexit. Otherwise the
	// engine guards against that by making each call of Vet and of the snapshot methods in a
	// goroutine of its own. Panics are contained either way.
	NoGoexit bool
	// Heartbeat is the length of a tick, default 100 ms. ElectionTimeout must be at least three
	// ticks, and defaults to ten.
	Heartbeat       time.Duration
	ElectionTimeout time.Duration
	// Seed is the seed of the engine's random numbers. It must differ between the starts of a node,
	// for example by including a count of the starts. Otherwise the ids of reads would repeat, and
	// a late answer to a read of an earlier start could be taken for the answer to a new read.
	Seed uint64
	// Log and Transport are required. The caller closes them after Close.
	Log       LogStore
	Transport Transport
	// Snapshots stores snapshots, and Courier sends them to other nodes. Without Snapshots no log
	// is compacted, and without a Courier no snapshot is sent. The caller closes these too.
	Snapshots SnapshotStore
	Courier   Courier
	// SnapshotBytes is how much a group's log grows before a snapshot is made. Default 64 MiB. The
	// engine allows more for a large state, and less on a node with many groups.
	//
	// TailBytes is how much of the log is kept after a compaction, for followers that lag a little.
	// Default a quarter of SnapshotBytes, and less with many groups.
	//
	// A log that grows slowly is compacted before it reaches SnapshotBytes, and keeps a shorter
	// tail. That happens once it is minutes old and much larger than the group's state. Setting
	// either field above its default turns this early compaction off.
	SnapshotBytes int64
	TailBytes     int64
	// SnapshotSends is the highest number of snapshots that this node sends at the same time.
	// Default 2.
	SnapshotSends int
	// YieldInstalls makes the install of a data group's snapshot pause while Engine.Yielding is
	// true, so that clients' requests go first.
	YieldInstalls bool
	// MayRefer says whether the next snapshot of a group with GroupConfig.Referable may refer to
	// the machine's file instead of copying it. It must not block. Nil allows it for no group.
	MayRefer func(wire.GroupID) bool
	// MayOffer reports whether all nodes understand offers, by which a follower commits a command
	// that it has forwarded without waiting for the leader. It must not block. Nil allows none.
	MayOffer func() bool
	// HoldsElections reports whether the node's replicas must not stand for election yet. Even a
	// group's only voter then stays without a leader. It is asked at each tick of a replica, and
	// must not block. Once it has returned false, it must not return true again. It may be nil.
	HoldsElections func() bool
	// AvoidsLeading reports whether the node's replicas should leave the leadership to any fit
	// voter. It is asked at each tick of a replica, and must not block. It may be nil.
	AvoidsLeading func() bool
	// EpochBump returns the command that this node proposes to group 0 each time it becomes that
	// group's leader. The command raises the cluster's epoch, which counts those leaderships.
	// EpochBump may be nil.
	EpochBump func(wire.Term) []byte
	// Promote reports whether a learner that has caught up should become a voter of the group. The
	// caller may want some replicas to stay learners. Workers call it often, so it must not block.
	// If it is nil, all learners are promoted.
	Promote func(wire.GroupID, wire.NodeID) bool
	// NeededAfter reports whether something besides Raft, such as a backup, still has to read a
	// group's log, and returns the index after which it does. Compactions keep those entries,
	// unless they take too much space. It must not block, and may be nil.
	NeededAfter func(wire.GroupID) (wire.Index, bool)
	// NoteRestore durably stores a note about the snapshot from which a group's machine was last
	// restored, in place of the previous note. At the next start, the caller passes that note in
	// GroupConfig.Restored. NoteRestore may wait for the disk, is called concurrently for different
	// groups, and may be nil.
	NoteRestore func(wire.GroupID, RestoreNote) error
	// Events receives the events, in the engine's goroutines. It must not block, and may be nil.
	Events func(Event)
	// Now is the clock with which the engine measures durations, such as that of a commit. Raft's
	// timeouts do not use it, but count ticks. Default time.Now.
	Now func() time.Time
	// NodeBytes bounds the total size of the commands and requests that wait on this node, and
	// GroupBytes the size of those for one group. Defaults 64 MiB and 8 MiB.
	NodeBytes  int
	GroupBytes int
}

// Validate returns an error that lists everything that is wrong with c, or nil.
func (c Config) Validate() error {
	var faults []error
	fault := func(bad bool, format string, args ...any) {
		if bad {
			faults = append(faults, fmt.Errorf(format, args...))
		}
	}
	c = c.withDefaults()
	fault(c.Self == wire.NoNode || c.Self > wire.MaxNodeID, "self %d is no node id", c.Self)
	fault(c.Log == nil, "log store is missing")
	fault(c.Transport == nil, "transport is missing")
	fault(c.Workers < 1 || c.Workers > maxWorkers, "%d workers: 1 to %d", c.Workers, maxWorkers)
	fault(c.ApplyWorkers < 1, "%d apply workers: 1 at least", c.ApplyWorkers)
	fault(c.MaxApplyWorkers < c.ApplyWorkers, "%d apply workers, but %d at most", c.ApplyWorkers, c.MaxApplyWorkers)
	fault(c.Heartbeat < time.Millisecond, "heartbeat %v: 1ms at least", c.Heartbeat)
	fault(c.ElectionTimeout < 3*c.Heartbeat, "election timeout %v: three heartbeats of %v at least",
		c.ElectionTimeout, c.Heartbeat)
	fault(c.SnapshotBytes < 0 || c.TailBytes < 0 || c.SnapshotSends < 0, "negative limit of snapshots")
	fault(c.NodeBytes < 0 || c.GroupBytes < 0, "negative byte limit")
	return errors.Join(faults...)
}

// withDefaults returns c with the defaults filled in.
func (c Config) withDefaults() Config {
	procs := min(runtime.GOMAXPROCS(0), maxWorkers)
	c.Workers = cmp.Or(c.Workers, procs)
	c.MaxApplyWorkers = cmp.Or(c.MaxApplyWorkers, max(defaultMaxApplyWorkers, c.ApplyWorkers))
	c.ApplyWorkers = cmp.Or(c.ApplyWorkers, min(max(procs, minApplyWorkers), c.MaxApplyWorkers))
	c.Heartbeat = cmp.Or(c.Heartbeat, 100*time.Millisecond)
	c.ElectionTimeout = cmp.Or(c.ElectionTimeout, 10*c.Heartbeat)
	if c.Now == nil {
		c.Now = time.Now
	}
	c.SnapshotBytes = cmp.Or(c.SnapshotBytes, defaultSnapshotBytes)
	c.TailBytes = cmp.Or(c.TailBytes, c.SnapshotBytes/4)
	c.SnapshotSends = cmp.Or(c.SnapshotSends, defaultSnapshotSends)
	c.NodeBytes = cmp.Or(c.NodeBytes, defaultNodeBytes)
	c.GroupBytes = cmp.Or(c.GroupBytes, defaultGroupBytes)
	return c
}

// electionTicks is the election timeout in ticks.
func (c *Config) electionTicks() int { return int(c.ElectionTimeout / c.Heartbeat) }
