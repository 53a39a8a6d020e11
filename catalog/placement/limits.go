package placement

// Limits of planning. A plan is a list of commands that change which nodes are wanted for some
// groups, or which node is a group's preferred leader. A group is moving until its real members
// match the wanted ones. Plan makes a few changes at a time, and PlanBulk makes many, for clusters
// with many groups.
const (
	// metaVoters is the largest number of voters in group 0. Package internal/host/bootstrap uses
	// the same number. Five voters survive two failures, and more would only slow the group down.
	metaVoters = 5
	// maxMoving is the largest number of groups that move at the same time. A move may copy a whole
	// state, and a moving group is less redundant. A group that has lost a member may exceed
	// the limit.
	maxMoving = 8
	// maxMovingData is the part of maxMoving that data groups may use. One move is left for group
	// 0, so that a node that joins need not wait for data to be copied.
	maxMovingData = maxMoving - 1
	// maxChanges is the largest number of commands that one Plan returns. Each becomes an entry of
	// group 0's log.
	maxChanges = 64
	// maxLeaderMoves is the largest number of groups whose preferred leader one Plan changes to
	// spread the leaders over the nodes. Each change leaves its group without a leader for
	// a moment.
	maxLeaderMoves = 8

	// bulkGroups is the number of data groups from which a cluster counts as large enough for
	// PlanBulk.
	bulkGroups = 128
	// PlanBulk lets 1/bulkShare of the groups move at the same time, but no more than
	// maxBulkMoving. Of 800 groups, that is 100. Each node still sends only a few snapshots at
	// a time.
	bulkShare     = 8
	maxBulkMoving = 512
	// maxBulkChanges is the largest number of commands that one PlanBulk returns. It exceeds
	// maxBulkMoving, because a command that only gives a group its first preferred leader is
	// no move.
	maxBulkChanges = 2048
)

// Limits of measuring and rebalancing load. In each round of readings, every node reports two kinds
// of load for its replicas: their work, in requests a minute, and their size, in bytes. Rebalancing
// moves replicas or leaderships from a node with more load to one with less. The difference between
// the loads of the two nodes is called the gap.
const (
	// A group's work is the median of its last medianRounds readings. The group counts as busy if
	// its work was at least minGroupWork in each of the last steadyRounds rounds. That much work
	// keeps a group from sleeping.
	medianRounds = 5
	steadyRounds = 3
	minGroupWork = 30
	// Work moves from one node to another only if all of these hold:
	//   - The first node has at least minNodeWork, which is 20 requests a second.
	//   - It has over workTolerance percent more work than the second.
	//   - The gap is too large to be chance: it exceeds noiseFactor times the square root of the
	//     two loads' sum, which is about five standard deviations. For loads of 1,400 and 1,100,
	//     the gap of 300 is below 7 * 50, so nothing moves.
	minNodeWork   = 20 * 60
	workTolerance = 15
	noiseFactor   = 7
	// maxGapPercent limits the load of a group that moves, in percent of the gap. If the group's
	// load were nearly the whole gap, the two nodes would only trade places, and the next
	// measurement could send the group back.
	maxGapPercent = 60
	// copyBytesPerRequest decides whether moving a replica is worth copying its data. It is the
	// number of bytes that may be copied for each request a minute that moves. A replica with one
	// request a second may thus have up to 8 MiB.
	copyBytesPerRequest = 8 << 20 / 60
	// Replicas move from one node to another for their size if the first node has at least
	// minBytesGap bytes more, and also over bytesTolerance percent more. The tolerance is wide
	// because sizes rise and fall with each compaction.
	minBytesGap    = 256 << 20
	bytesTolerance = 50
	// A node reports the size of each replica that has at least minBytes. A node that is low on
	// disk space reports those from minShedBytes on, so that small replicas can be moved away too.
	minBytes     = 1 << 20
	minShedBytes = 64 << 10
	// minFreeBytes is the fixed part of the disk space that a node is to keep free. Disk.minFree
	// adds a part that grows with the node's replicas.
	minFreeBytes = 256 << 20
	// footprint is the factor by which a replica's disk space may exceed the size of its state. One
	// part is the state itself. The other two are for snapshots or, in a keyspace, for garbage in
	// its file and for the new file of a rewrite.
	footprint = 3
	// maxRebalanceLeaders is the largest number of leaderships that one round of rebalancing moves.
	maxRebalanceLeaders = 16
)

// limits holds the limits of one plan: how many data groups may be moving, how many commands the
// plan may have, and how many preferred leaders it may change.
type limits struct{ moving, changes, leaders int }
