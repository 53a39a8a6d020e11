package placement

// Limits of planning.
const (
	// metaVoters bounds the voters of group 0, as in catalog/birth. Five survive two failures; more only slow the group down.
	metaVoters = 5
	// maxMoving bounds the groups that move at once. A move may copy a whole state, and a moving group is less redundant. A group
	// that lost a member moves regardless.
	maxMoving = 8
	// maxMovingData leaves one place for group 0: a node that joins must not wait for data to be copied.
	maxMovingData = maxMoving - 1
	// maxChanges bounds what one Plan returns: each is an entry of group 0's log.
	maxChanges = 64
	// maxLeaderMoves bounds the preferred leaders that one Plan moves to spread them: each hand-over is a moment without
	// a leader.
	maxLeaderMoves = 8

	// bulkGroups is the number of data groups from which PlanBulk plans.
	bulkGroups = 128
	// PlanBulk moves one in bulkShare groups at once, up to maxBulkMoving. The engine still sends only a few snapshots at a time.
	bulkShare     = 8
	maxBulkMoving = 512
	// maxBulkChanges bounds what one PlanBulk returns. Naming a group's first preferred leader moves nothing, so it is higher.
	maxBulkChanges = 2048
)

// limits bound one plan: the data groups in motion, the commands, and the preferred leaders that move.
type limits struct{ moving, changes, leaders int }
