package placement

// Limits of planning.
const (
	// metaVoters bounds the voters of group 0, as in catalog/birth. Five survive two failures; more
	// only slow the group down.
	metaVoters = 5
	// maxMoving bounds the groups that move at the same time. A move may copy a whole state, and a
	// moving group is less redundant. A group that lost a member moves regardless.
	maxMoving = 8
	// maxMovingData leaves one slot for group 0: a node that joins must not wait for data to
	// be copied.
	maxMovingData = maxMoving - 1
	// maxChanges bounds the commands that one Plan returns. Each is an entry of group 0's log.
	maxChanges = 64
	// maxLeaderMoves bounds the preferred leaders that one Plan moves to spread them: each
	// hand-over is a moment without a leader.
	maxLeaderMoves = 8

	// bulkGroups is the number of data groups from which PlanBulk plans.
	bulkGroups = 128
	// PlanBulk moves one in bulkShare groups at the same time, up to maxBulkMoving. The engine
	// still sends only a few snapshots at a time.
	bulkShare     = 8
	maxBulkMoving = 512
	// maxBulkChanges bounds the commands that one PlanBulk returns. It exceeds maxBulkMoving
	// because naming a group's first preferred leader moves nothing.
	maxBulkChanges = 2048
)

// Limits of measuring and rebalancing load. Work is in requests a minute.
const (
	// A group's work is the median of the last medianRounds rounds of readings. The group is busy
	// if its work was at least minGroupWork, which keeps it awake, in each of the last
	// steadyRounds rounds.
	medianRounds = 5
	steadyRounds = 3
	minGroupWork = 30
	// Work moves from one node to another if the first has at least minNodeWork, and over
	// workTolerance percent more than the second. Requests come at random, so the gap must also
	// exceed noiseFactor times the square root of their sum, which is about five standard
	// deviations.
	minNodeWork   = 20 * 60
	workTolerance = 15
	noiseFactor   = 7
	// A group that moves may weigh at most maxGapPercent percent of the gap between the two nodes.
	// If it weighed nearly all of the gap, the next measurement could send it back.
	maxGapPercent = 60
	// copyBytesPerRequest is the price that a move for work may have: the bytes of a replica that
	// may be copied for each request a minute that moves with it. That is 8 MiB for one request
	// a second.
	copyBytesPerRequest = 8 << 20 / 60
	// Bytes move from one node to another if the first has at least minBytesGap more, and over
	// bytesTolerance percent more. The tolerance is wide because sizes rise and fall with each
	// compaction.
	minBytesGap    = 256 << 20
	bytesTolerance = 50
	// A node reports the size of each replica that has at least minBytes, or at least minShedBytes
	// while its disk is close to filling.
	minBytes     = 1 << 20
	minShedBytes = 64 << 10
	// minFreeBytes is the free space below which any node is filling.
	minFreeBytes = 256 << 20
	// footprint is how many times its size a replica may take on disk: once for its state, and
	// twice for snapshots or, in a keyspace, for garbage and a rewrite.
	footprint = 3
	// maxRebalanceLeaders bounds the leaderships that one round of rebalancing moves.
	maxRebalanceLeaders = 16
)

// limits bound one plan: the data groups in motion, the commands, and the preferred leaders
// that move.
type limits struct{ moving, changes, leaders int }
