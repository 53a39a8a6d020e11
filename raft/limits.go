package raft

import "flotilla/raft/wire"

// These are the limits of a Core that cannot be configured, each with its reason.
const (
	// maxTermJump is how far the term in a peer's message may lie above ours. Without a limit, one
	// message with the largest possible term would leave no term for another election. A new
	// replica is in term 0, so no group may ever get this far. Elections never do, and it would
	// take a million attempts at a rescue.
	maxTermJump = 1 << 44

	// rescueTermLeap is the least amount by which a rescue raises the term. A rescue restarts a
	// group that has permanently lost a majority of its voters. The lost nodes may have written
	// entries in the next terms. The rescue skips those terms, because an index and a term must
	// never name two different entries.
	rescueTermLeap = 1 << 20
	// rescueTermSpread bounds the random amount that a rescue adds to rescueTermLeap. The lost
	// nodes may have begun a rescue of their own, and the same leap would lead into its terms. A
	// wider spread makes that less likely, but leaves room for fewer attempts below maxTermJump.
	rescueTermSpread = 1 << 24
	// rescueVoters is the number of voters that a group has after a rescue, if enough replicas
	// survive. With three, the group can immediately survive another failure.
	rescueVoters = 3

	// maxIndex is the highest log index that a message may carry. It is far enough below
	// wire.MaxNumber that adding a number of entries cannot overflow, and that the log can grow
	// after a snapshot at this index. An index above wire.MaxNumber would put the log store out of
	// service for all groups.
	maxIndex wire.Index = wire.MaxNumber / 2

	// maxWaitingReads is the maximum number of unanswered read requests in one core, both local
	// ones and those of peers. Each takes 48 bytes. The code that drives the core combines the
	// reads of all its callers into one request, so thousands of requests mean that something is
	// flooding the core.
	maxWaitingReads = 1 << 12

	// maxBatchesForOffer is how many batches of committed entries may wait for the leader's machine
	// while the leader still makes offers. A machine that keeps up has one or two.
	maxBatchesForOffer = 8

	// maxHeld is the maximum number of outgoing messages that wait for a write to become durable.
	// The disk may be stuck for hours while peers keep sending. The limit leaves room for the
	// acknowledgements of hundreds of writes, and for the vote requests of the largest group.
	// Further messages are dropped, as a network might drop them.
	maxHeld = 512

	// maxTailBytes limits the entries that stay in the tail although they are on disk. The tail is
	// the newest part of the log, which is kept in memory so that entries which are about to be
	// committed need not be read back. Older entries are released from it, and are read from the
	// log store.
	maxTailBytes = 4 << 20

	// minTailEntries and maxTailEntries bound the spare capacity of the tail's array, which doubles
	// each time that the array is full. So an idle group has no array, a slow group has a small
	// one, and a busy group allocates once per maxTailEntries entries.
	minTailEntries = 4
	maxTailEntries = 256
	// maxReleasedBytes limits the memory that the tail's array pins. An array keeps the data of
	// even its released entries from being garbage collected. If all its entries have more data
	// than this, the next array is made smaller.
	maxReleasedBytes = 1 << 20

	// snapshotTimeout is the number of election timeouts for which a leader waits for a progress
	// report on a snapshot transfer. It then assumes that the transfer has ended. The sender
	// reports while its bytes move, even amid a chunk. If the follower merely takes longer to
	// install the snapshot, the snapshot is offered again, which costs one message.
	snapshotTimeout = 10

	// maxExpediteTicks is the maximum number of ticks in an expedited election, which replicas hold
	// when they are told that their leader has died. A candidate then repeats its requests at every
	// tick, for half an election timeout. The limit matters if ticks are very short.
	maxExpediteTicks = 50

	// promotableDistance is the number of entries by which a learner may be behind and still count
	// as caught up. It can catch up on that many in a few rounds of messages, so making it a voter
	// never makes the group wait long.
	promotableDistance = 64
)
