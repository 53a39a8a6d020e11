package multiraft

import "time"

// Limits of the loop. Every queue is bounded.
const (
	// maxWorkers bounds Config.Workers. Beyond eight, a node waits for the log writer and the
	// appliers anyway.
	maxWorkers = 8
	// minApplyWorkers is the least default of Config.ApplyWorkers. With two, one slow state machine
	// leaves an applier to serve the others.
	minApplyWorkers = 2
	// defaultMaxApplyWorkers is the default of Config.MaxApplyWorkers. A machine that blocks in a
	// system call holds a thread, and this many threads are harmless.
	defaultMaxApplyWorkers = 256
	// applierTimeout is how long a group waits before another applier is started: about one disk
	// commit. If a timer of that length fires later than lateTimer, the node is short of
	// processors.
	applierTimeout = time.Millisecond
	lateTimer      = 5 * time.Millisecond
	// stuckElections is after how many election timeouts without progress a call of a machine
	// counts as stuck.
	stuckElections = 2
	// maxStuckBytes may wait for a stuck machine before forwarded requests for its group are
	// refused. That is 128 small requests, few against the thousands that a peer may have in
	// progress.
	maxStuckBytes = 16 << 10
	// maxConcurrentQueries bounds the calls of one machine's QueryConcurrent at a time.
	maxConcurrentQueries = 32

	// maxPackedCommands and maxPackedBytes bound one entry of packed commands: large enough that
	// the cost of an entry vanishes, small enough that an entry never delays the next append by
	// more than a millisecond.
	maxPackedCommands = 512
	maxPackedBytes    = 64 << 10
	// MaxCommandBytes bounds one command: a value of 1 MiB with its key and header.
	// GroupConfig.MaxCommand overrides it.
	MaxCommandBytes = 1<<20 + 64<<10
	// LargestCommand bounds GroupConfig.MaxCommand, at half of what may wait for one group.
	LargestCommand = 4 << 20
	// commandOverhead is what a waiting command costs beside its bytes.
	commandOverhead = 128
	// maxReusedBytes bounds the buffer that a pooled proposal keeps. Its spare capacity is not
	// counted in NodeBytes.
	maxReusedBytes = 512
	// callShards is the number of lists of machine calls: enough that two running groups rarely
	// share a lock.
	callShards = 64

	// defaultNodeBytes and defaultGroupBytes bound what waits in the node and in one group: a node
	// survives full queues within its memory, and one group cannot take everybody's share.
	defaultNodeBytes  = 64 << 20
	defaultGroupBytes = 8 << 20

	// maxOutstandingBatches is how many log batches of one worker may be on their way to the disk
	// before it leaves new proposals in its inbox. One that is being written and one that waits
	// keep the disk busy. What comes in meanwhile is packed together.
	maxOutstandingBatches = 2

	// A commit is late if it takes lateFactor times as long as is usual on its disk, and
	// minLateCommit at least. No fixed time would do: a local disk syncs in 0.1 ms, and one on a
	// network in 10 ms.
	lateFactor    = 3
	minLateCommit = 5 * time.Millisecond

	// behindElections and behindBytes say when an entry is required on every replica (behind.go).
	// The time is beyond any sync of a disk that does not hang. The bytes are eight times what a
	// leader has in flight to a follower.
	behindElections = 2
	behindBytes     = 64 << 20
	// urgentShare decides when a snapshot transfer becomes urgent. When the transfer begins, the
	// leader's log may grow by some amount before it drops entries that the follower will need. The
	// transfer is urgent once 1/urgentShare of that amount is used up.
	urgentShare = 4

	// maxCommitBytes bounds one disk commit unless one turn alone is larger: beyond it a commit
	// takes longer than an election should wait for its vote.
	maxCommitBytes = 16 << 20

	// maxDeferredNoticeBytes is the largest applied batch of which the worker is told only at its
	// next turn, without being woken. It is far below the backlog at which a core holds
	// entries back.
	maxDeferredNoticeBytes = 64 << 10
	// maxApplyBytes bounds one StateMachine.Apply call, so that reads and other groups do not
	// wait long.
	maxApplyBytes = 4 << 20

	// maxReadRounds bounds read index rounds of one group in progress at once; reads that come
	// meanwhile share the next one.
	maxReadRounds = 2

	// awakeElections is for how many election timeouts a group stays awake after a request.
	awakeElections = 2
	// freeBuffersFactor: a worker frees its buffers when the number of its groups awake has fallen
	// by this factor.
	freeBuffersFactor = 16
	// freshBeaconTicks is the greatest age of a peer's last beacon if none was lost. The ticks of
	// two nodes need not be aligned.
	freshBeaconTicks = 2
	// responsiveTicks is the longest silence of a follower that answers every heartbeat.
	responsiveTicks = 3
	// campaignInterval is after how many ticks GroupConfig.Campaign asks again: the other replicas
	// may not have existed yet.
	campaignInterval = 2
	// maxEarlyMessages bounds earlyMessages, at twice the replicas that a steward makes at once.
	maxEarlyMessages = 1024

	// minPruneReads is the number of parked reads from which park looks for abandoned ones.
	minPruneReads = 64

	// defaultSnapshotBytes is the default of Config.SnapshotBytes. A start replays up to that much
	// of each group's log, which takes some seconds. With less, writing states would cost more than
	// writing commands.
	defaultSnapshotBytes = 64 << 20
	defaultTailBytes     = defaultSnapshotBytes / 4
	// defaultSnapshotSends is small because the courier's pace limits the transfers, so more of
	// them would not be faster.
	defaultSnapshotSends = 2
	// minSnapshotBytes and fullLogs bound the sum of a node's logs. Up to fullLogs groups may each
	// grow by SnapshotBytes between two snapshots. More groups share that total, but each gets at
	// least minSnapshotBytes.
	minSnapshotBytes = 1 << 20
	fullLogs         = 16
	// logAgeElections is after how many election timeouts a log that is much larger than its state
	// gets a snapshot, however far it is from SnapshotBytes. By default that is five minutes, so a
	// node that restarts still catches up from the log.
	logAgeElections = 300
	// minTailBytes of log survive a compaction however many groups there are.
	minTailBytes = minSnapshotBytes / 4
	// stateShare: a large state is written again when the log has grown by 1/stateShare of its
	// size. That bounds disk use to two states and that much log, and disk writes to five bytes per
	// byte of log.
	stateShare = 4
	// referredShare is stateShare for snapshots that are references to the machine's file. They
	// cost next to nothing, but there are two reasons not to take them often. A new leader can
	// resume a transfer only until its next snapshot. And the shorter the log is, the sooner a
	// follower that is down needs a transfer.
	referredShare = 8
	// checkpointsPerTail is the number of checkpoints that logSizes keeps per TailBytes of log, and
	// so the precision of compaction.
	checkpointsPerTail = 8
	// tailsForFollowers times TailBytes of log may be kept for responsive followers, however small
	// the state is.
	tailsForFollowers = 4
	// snapshotRetryElections is how many election timeouts pass between two tries to write a
	// snapshot.
	snapshotRetryElections = 5
	// saveChunkBytes is how much of a state is written between two checks for a stop.
	saveChunkBytes = 256 << 10
	// maxSnapshotRequests bounds the waiting calls of MakeSnapshot per group, including
	// abandoned ones.
	maxSnapshotRequests = 64
	// uncountedEntryBytes is the assumed size of an entry that was applied before this start.
	uncountedEntryBytes = 256

	// maxForwardBytes bounds a forwarded request: a command and its frame.
	maxForwardBytes = LargestCommand + 64
	// maxRedirects is how often a proposal follows the leadership to another node. Balancing moves
	// it once or twice in a row.
	maxRedirects = 4
	// forwardTimeout bounds what this node does on behalf of another one whose caller set no
	// deadline, so that forwarded requests cannot pile up behind a group that makes no progress.
	forwardTimeout = 30 * time.Second
)
