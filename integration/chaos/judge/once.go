package judge

import "flotilla/internal/testutil/history"

// PutCounts compares the versions of one client's keys with the number of its puts. A key's version
// is the number of puts that were applied to it, so a put that was applied twice shows even if its
// outcome is unknown. The client makes one put at a time, and deletes nothing.
type PutCounts struct {
	board    *Board
	keyspace string
	// outcomes counts the puts of each key, indexed by history.Outcome.
	outcomes map[string][3]int64
}

// NewPutCounts returns the counts of a client whose keys do not exist yet.
func (b *Board) NewPutCounts(keyspace string) *PutCounts {
	return &PutCounts{board: b, keyspace: keyspace, outcomes: map[string][3]int64{}}
}

// Put records a put that has ended. If it was acknowledged, version is the key's version after it,
// according to the answer.
func (c *PutCounts) Put(key string, outcome history.Outcome, version int64) {
	counts := c.outcomes[key]
	counts[outcome]++
	c.outcomes[key] = counts
	if outcome == history.OK {
		c.check(key, version)
	}
}

// ReadAll checks the versions that a read of all keys has found after the last put.
func (c *PutCounts) ReadAll(versions map[string]int64) {
	for key := range c.outcomes {
		c.check(key, versions[key])
	}
}

func (c *PutCounts) check(key string, version int64) {
	c.board.Count(AppliedOnce, 1)
	acknowledged, unknown := c.outcomes[key][history.OK], c.outcomes[key][history.Unknown]
	if version < acknowledged || version > acknowledged+unknown {
		c.board.Reject(AppliedOnce,
			"%s: key %s has version %d, after %d acknowledged puts and %d with an unknown outcome",
			c.keyspace, key, version, acknowledged, unknown)
	}
}
