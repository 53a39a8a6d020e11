package raft

import "flotilla/raft/wire"

// Limits that are not configured, each with its reason.
const (
	// maxTermJump is how far a peer's term may lie above ours. No group holds a trillion elections.
	// Without a limit, one message with the largest term would end a group's elections forever.
	maxTermJump = 1 << 40

	// rescueTermLeap is how far a rescue raises the term. The lost nodes may have used the next
	// terms, and an index and a term must never name two different entries.
	rescueTermLeap = 1 << 20
	// rescueVoters is how many voters a rescue leaves if it can, so that the group is immediately
	// able to survive another failure.
	rescueVoters = 3

	// maxIndex bounds the indexes in messages, so that adding a length cannot overflow and the
	// entries after a snapshot stay within wire.MaxNumber. A higher index would put the log store
	// out of service for all groups.
	maxIndex wire.Index = wire.MaxNumber / 2

	// maxWaitingReads bounds reads without an answer, own and of peers, in one core. A read is 48
	// bytes; the engine asks once per turn for all its callers, so thousands mean that
	// something floods.
	maxWaitingReads = 1 << 12

	// maxHeld bounds the messages that wait for the disk, which may be stuck for hours while peers
	// keep sending. It holds a window of acknowledgements plus the vote requests of the largest
	// group. Further messages are dropped, as a network might drop them.
	maxHeld = 512

	// maxTailBytes bounds entries kept in memory although they are on disk, so that what is about
	// to be committed is not read back. Beyond it they are read from the log store.
	maxTailBytes = 4 << 20

	// minTailEntries and maxTailEntries bound the spare capacity of the tail's array. An idle group
	// has no array, a slow group a small one, and a busy group allocates once per maxTailEntries
	// entries.
	minTailEntries = 4
	maxTailEntries = 256
	// maxReleasedBytes is how much data the tail's array may keep alive, released entries included,
	// before the next array is made smaller.
	maxReleasedBytes = 1 << 20

	// snapshotTimeout is how many election timeouts a leader waits for a report before it regards a
	// transfer as forgotten. Hosts report every chunk. If an install takes longer, the snapshot is
	// offered again, which costs one message.
	snapshotTimeout = 10

	// maxExpediteTicks bounds how often a candidate repeats its requests after the loss of a
	// leader, however short the ticks are.
	maxExpediteTicks = 50

	// promotableDistance is how many entries a learner may be behind to count as caught up: a few
	// turns' worth, so that a promotion never makes the group wait long for the new voter.
	promotableDistance = 64
)
