package raft

import (
	"cmp"
	"errors"
	"fmt"

	"flotilla/raft/membership"
	"flotilla/raft/wire"
)

// LogReader gives the core read access to the durable log of its group. The core calls it on the
// goroutine of its own caller, so its methods must not block on anything but the disk.
//
// The core does not write the log. It asks its caller for each write, and the caller confirms the
// write with Core.Persisted. The write must be visible through the LogReader before that call.
//
// The methods return wire.ErrCompacted for an index before the log's start, and wire.ErrUnavailable
// for one after its end. Any other error means that the log cannot be trusted, and takes the
// replica out of service.
type LogReader interface {
	// Bounds returns the indexes of the first and the last entry. For an empty log, last is
	// first-1.
	Bounds() (first, last wire.Index)
	// Term returns the term of the entry at i. i may also be first-1, the last entry that was
	// compacted away.
	Term(i wire.Index) (wire.Term, error)
	// Entries appends the entries from lo up to but not including hi to dst, and returns the
	// result. It stops before the sum of their Entry.Size exceeds maxBytes, but appends at least
	// one entry if lo < hi. The entries' data must never be changed.
	Entries(dst []wire.Entry, lo, hi wire.Index, maxBytes int) ([]wire.Entry, error)
}

// Config configures a Core, which is the Raft state machine of the node Self in one Group.
// Durations are counted in ticks, which are calls of Core.Tick. The caller decides how long a
// tick lasts.
type Config struct {
	Group wire.GroupID
	Self  wire.NodeID
	// ElectionTicks is the shortest election timeout. The actual timeout is drawn at random from
	// [ElectionTicks, 2*ElectionTicks). It must be at least 3 times HeartbeatTicks. The default
	// is 10.
	ElectionTicks int
	// HeartbeatTicks is the interval between a leader's heartbeats. The default is 1.
	HeartbeatTicks int
	// MaxAppendBytes limits the size of the entries in one append message. The default is 1 MiB.
	MaxAppendBytes int
	// MaxInflightBytes and MaxInflightMessages limit the appends that a leader has sent to one
	// follower, and that are not yet acknowledged. The defaults are 8 MiB and 256.
	MaxInflightBytes    int
	MaxInflightMessages int
	// MaxCommittedBytes limits the size of the committed entries that the core hands to its caller
	// for applying (Ready.Committed). The default is 4 MiB.
	MaxCommittedBytes int
	// MaxUncommittedBytes limits the size of the entries that a leader accepts beyond its commit
	// index. The default is 64 MiB.
	MaxUncommittedBytes int
	// Seed seeds the core's random numbers. With the same seed and the same inputs, a core gives
	// the same outputs.
	Seed uint64
	// Log is the durable log. HardState and Membership are the values that were stored with
	// that log.
	Log        LogReader
	HardState  wire.HardState
	Membership wire.Membership
	// Since is for a node that was added to the group after its start, and is otherwise 0. It is
	// the index of the change of membership that added the node, or of a later committed change.
	//
	// Such a node begins with the group's first membership, in which it may wrongly appear as the
	// only voter. So it does not campaign until it has applied the entry at Since. rebuilt.go
	// explains how Since also limits its votes and acknowledgements.
	Since wire.Index
	// Applied is the last index that the state machine has already applied. The core hands out the
	// committed entries after it, even if it did so before a restart.
	Applied wire.Index
}

// These defaults are used for the fields of a Config that are 0.
const (
	DefaultElectionTicks       = 10
	DefaultHeartbeatTicks      = 1
	DefaultMaxAppendBytes      = 1 << 20
	DefaultMaxInflightBytes    = 8 << 20
	DefaultMaxInflightMessages = 256
	DefaultMaxCommittedBytes   = 4 << 20
	DefaultMaxUncommittedBytes = 64 << 20
)

// minElectionHeartbeats is the least number of heartbeat intervals in an election timeout. With 3,
// two heartbeats in a row can be lost without causing an election.
const minElectionHeartbeats = 3

// withDefaults returns c with every zero limit replaced by its default.
func (c Config) withDefaults() Config {
	c.ElectionTicks = cmp.Or(c.ElectionTicks, DefaultElectionTicks)
	c.HeartbeatTicks = cmp.Or(c.HeartbeatTicks, DefaultHeartbeatTicks)
	c.MaxAppendBytes = cmp.Or(c.MaxAppendBytes, DefaultMaxAppendBytes)
	c.MaxInflightBytes = cmp.Or(c.MaxInflightBytes, DefaultMaxInflightBytes)
	c.MaxInflightMessages = cmp.Or(c.MaxInflightMessages, DefaultMaxInflightMessages)
	c.MaxCommittedBytes = cmp.Or(c.MaxCommittedBytes, DefaultMaxCommittedBytes)
	c.MaxUncommittedBytes = cmp.Or(c.MaxUncommittedBytes, DefaultMaxUncommittedBytes)
	return c
}

// Validate returns an error that lists everything that is wrong with c, or nil. A limit of zero is
// valid, because it stands for the default.
func (c Config) Validate() error {
	full := c.withDefaults()
	var faults []error
	check := func(ok bool, format string, args ...any) {
		if !ok {
			faults = append(faults, fmt.Errorf(format, args...))
		}
	}
	check(c.Self != wire.NoNode && c.Self <= wire.MaxNodeID, "config: node %d out of range", c.Self)
	check(c.Log != nil, "config: no log")
	check(full.HeartbeatTicks >= 1, "config: heartbeat of %d ticks, at least 1", c.HeartbeatTicks)
	check(full.ElectionTicks >= minElectionHeartbeats*full.HeartbeatTicks,
		"config: election timeout of %d ticks, at least %d times the heartbeat of %d",
		full.ElectionTicks, minElectionHeartbeats, full.HeartbeatTicks)
	positive := func(name string, limit int) {
		check(limit >= 1, "config: %s is %d, at least 1", name, limit)
	}
	positive("MaxAppendBytes", full.MaxAppendBytes)
	positive("MaxInflightBytes", full.MaxInflightBytes)
	positive("MaxInflightMessages", full.MaxInflightMessages)
	positive("MaxCommittedBytes", full.MaxCommittedBytes)
	positive("MaxUncommittedBytes", full.MaxUncommittedBytes)
	if err := membership.Validate(&c.Membership); err != nil {
		faults = append(faults, fmt.Errorf("config: %w", err))
	}
	return errors.Join(faults...)
}

// settings is the part of a Config that a Core keeps.
type settings struct {
	ElectionTicks, HeartbeatTicks                         int
	MaxAppendBytes, MaxInflightBytes, MaxInflightMessages int
	MaxCommittedBytes, MaxUncommittedBytes                int
	Log                                                   LogReader
	Since, Applied                                        wire.Index
}

func (c Config) settings() settings {
	return settings{
		ElectionTicks:       c.ElectionTicks,
		HeartbeatTicks:      c.HeartbeatTicks,
		MaxAppendBytes:      c.MaxAppendBytes,
		MaxInflightBytes:    c.MaxInflightBytes,
		MaxInflightMessages: c.MaxInflightMessages,
		MaxCommittedBytes:   c.MaxCommittedBytes,
		MaxUncommittedBytes: c.MaxUncommittedBytes,
		Log:                 c.Log,
		Since:               c.Since,
		Applied:             c.Applied,
	}
}
