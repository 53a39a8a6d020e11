package raft

import (
	"cmp"
	"errors"
	"fmt"

	"flotilla/raft/membership"
	"flotilla/raft/wire"
)

// LogReader is the durable log of one group as the core reads it. The core calls it from whatever
// goroutine calls the core; it must not block on anything but the disk. An update is visible here
// before Persisted is called for its token. Errors: wire.ErrCompacted below the log's start,
// wire.ErrUnavailable above its end; any other error means the log cannot be trusted and
// quarantines the group.
type LogReader interface {
	// Bounds returns the first and last index held; last = first-1 when empty.
	Bounds() (first, last wire.Index)
	// Term returns the term of the entry at i; first-1 is legal and answers the compacted
	// entry's term.
	Term(i wire.Index) (wire.Term, error)
	// Entries appends to dst the entries of [lo, hi), at least one if lo < hi and then as long as
	// the sum of Entry.Size stays within maxBytes, and returns dst. The entries' data is immutable.
	Entries(dst []wire.Entry, lo, hi wire.Index, maxBytes int) ([]wire.Entry, error)
}

// Config configures a core. Durations are counted in ticks; the caller of Tick decides how long a
// tick lasts.
type Config struct {
	Group wire.GroupID
	Self  wire.NodeID
	// ElectionTicks is the base election timeout; the actual one is drawn from [ElectionTicks,
	// 2*ElectionTicks). At least 3 times HeartbeatTicks. Default 10.
	ElectionTicks int
	// HeartbeatTicks is the interval of a leader's heartbeats. At least 1. Default 1.
	HeartbeatTicks int
	// MaxAppendBytes bounds the entries of one append. Default 1 MiB.
	MaxAppendBytes int
	// MaxInflightBytes and MaxInflightMessages bound what is unacknowledged per follower. Defaults
	// 8 MiB, 256.
	MaxInflightBytes    int
	MaxInflightMessages int
	// MaxCommittedBytes bounds Ready.Committed. Default 4 MiB.
	MaxCommittedBytes int
	// MaxUncommittedBytes bounds the entries that a leader accepts beyond its commit index. Default
	// 64 MiB.
	MaxUncommittedBytes int
	// Seed feeds the source of randomness. Same seed, same inputs, same outputs.
	Seed uint64
	// Log is the durable log. HardState and Membership are those stored with it.
	Log        LogReader
	HardState  wire.HardState
	Membership wire.Membership
	// Since, if not 0, is the index of the change that made this node a member, or of a later
	// committed change. The node does not campaign before it has applied that change, because it
	// starts from the group's first membership, where it may be the only voter. rebuilt.go explains
	// how Since also limits its votes and acknowledgements.
	Since wire.Index
	// Applied is the last index that the state machine already holds. Later entries are handed
	// out again.
	Applied wire.Index
}

// Defaults of Config, used where a field is 0.
const (
	DefaultElectionTicks       = 10
	DefaultHeartbeatTicks      = 1
	DefaultMaxAppendBytes      = 1 << 20
	DefaultMaxInflightBytes    = 8 << 20
	DefaultMaxInflightMessages = 256
	DefaultMaxCommittedBytes   = 4 << 20
	DefaultMaxUncommittedBytes = 64 << 20
)

// minElectionHeartbeats is how many heartbeats an election timeout must hold: two may be lost
// without an election.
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

// Validate reports all faults of c, joined, and changes nothing. Zero limits stand for their
// defaults.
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
