package multiraft

import (
	"cmp"
	"errors"
	"fmt"
	"runtime"
	"time"

	"flotilla/raft/wire"
)

// Config configures an engine. An optional field left at zero gets the default that its
// comment names.
type Config struct {
	// Self is this node.
	Self wire.NodeID
	// Workers is the number of goroutines that run the groups' Raft cores, and ApplyWorkers of
	// those that run their state machines. Default GOMAXPROCS, 8 at most.
	Workers      int
	ApplyWorkers int
	// MaxApplyWorkers bounds the goroutines that run the machines of data groups. While groups wait
	// for such a goroutine, the engine starts more than ApplyWorkers, up to this number. The same
	// bound applies to the goroutines that write snapshots. Default 256, or ApplyWorkers if that
	// is more.
	MaxApplyWorkers int
	// Stamp may append up to 16 bytes to a command of a group with GroupConfig.Stamped. It is
	// called after GroupConfig.Vet has checked the command, just before this node proposes it. A
	// command that then goes on to another leader is stamped there again. Stamp must not block
	// or panic.
	Stamp func(command []byte) []byte
	// NoGoexit promises that no machine and no GroupConfig.Vet calls runtime.Goexit. Otherwise the
	// engine guards against that by making each call of Vet and of the snapshot methods in a
	// goroutine of its own. Panics are contained either way.
	NoGoexit bool
	// Heartbeat is the length of a tick, default 100 ms. ElectionTimeout must be at least three
	// ticks, and defaults to ten.
	Heartbeat       time.Duration
	ElectionTimeout time.Duration
	// NoSleep keeps every group awake that has a replica on this node. By default idle groups
	// sleep, except group 0.
	NoSleep bool
	// Seed feeds randomness. It must differ between the starts of a node, so mix in the
	// incarnation, which counts them. Otherwise a late answer to a read of an earlier start could
	// be taken for the answer to a new read.
	Seed uint64
	// Log and Transport are required. The caller closes them after Close.
	Log       LogStore
	Transport Transport
	// Snapshots and Courier are closed by the caller too. Without Snapshots no log is compacted;
	// without a Courier no snapshot is sent.
	Snapshots SnapshotStore
	Courier   Courier
	// SnapshotBytes is how much a group's log grows before a snapshot is made. Default 64 MiB. The
	// engine allows more for a large state, and less on a node with many groups.
	//
	// TailBytes is how much log survives a compaction, for followers that lag a little. Default a
	// quarter of SnapshotBytes, and less with many groups.
	//
	// A log that grows slowly gets a snapshot and a shorter tail earlier, once it is minutes old
	// and much larger than its state. Setting either field above its default turns that off.
	SnapshotBytes int64
	TailBytes     int64
	// SnapshotSends bounds the transfers from this node in progress at once. Default 2.
	SnapshotSends int
	// YieldInstalls makes the install of a data group's snapshot pause while Engine.Yielding is
	// true, so that clients' requests go first.
	YieldInstalls bool
	// MayRefer says whether the next snapshot of a group with GroupConfig.Referable may refer to
	// the machine's file instead of copying it. It must not block. Nil allows it for no group.
	MayRefer func(wire.GroupID) bool
	// EpochBump makes the command that this node proposes to group 0 each time it becomes that
	// group's leader. It may be nil.
	EpochBump func(wire.Term) []byte
	// Promote says whether a learner that has caught up is to become a voter of the group, because
	// placement may want it to stay a learner. Workers call it often, so it must not block. Nil
	// promotes all.
	Promote func(wire.GroupID, wire.NodeID) bool
	// NeededAfter returns the index after which somebody has yet to read a group's log, if there is
	// such a reader. Compactions keep those entries within a bound. It must not block, and may
	// be nil.
	NeededAfter func(wire.GroupID) (wire.Index, bool)
	// NoteRestore durably replaces the record of a group's last restore. The next start passes it
	// in GroupConfig.Restored. It may wait for the disk, is called concurrently for different
	// groups, and may be nil.
	NoteRestore func(wire.GroupID, RestoreNote) error
	// Events receives the events, in the engine's goroutines. It must not block, and may be nil.
	Events func(Event)
	// Now is the clock that times turns, commits and divergences. Raft itself counts ticks. Default
	// time.Now.
	Now func() time.Time
	// NodeBytes and GroupBytes bound the bytes of the commands and requests that wait here, in all
	// and for one group. Defaults 64 MiB and 8 MiB.
	NodeBytes  int
	GroupBytes int
}

// Validate reports all faults of c, joined, and changes nothing.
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
