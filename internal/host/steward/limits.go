package steward

import "time"

// MaxNodes is the largest size of a cluster, not counting removed nodes. It equals
// client/protocol.MaxNodes and is twice the tested size. It cannot exceed wire.MaxMembers, because
// every node is a member of group 0.
const MaxNodes = 128

// These are the limits and intervals of a steward.
//
// A task is a piece of work that Decide returns in a pass of the steward's loop, such as creating a
// replica. A plan is a list of commands that change where replicas should be. See Steward.
//
// A peer timeout (Config.Silence) is how long a node may be silent before its connection counts
// as dead.
const (
	// maxTasks is how many tasks may run at once. It is high, because tasks that run together share
	// commits and messages.
	maxTasks = 512
	// ownIDRange bounds how far an id that a caller chooses may lie above the ids that are used up.
	// It is half of what a recovery of group 0 skips. So the skipped ids include all that the lost
	// nodes may have accepted, and no id ever names two groups.
	ownIDRange = 500_000
	// gapReserve is the room for groups that ids above an unused id may not take. Their tombstones
	// stay until the gap is filled, and would in the end leave no room to restore a keyspace.
	gapReserve = 4096
	// maxProposing is how many commands one call of PlaceAll or CreateGroups may have in flight.
	maxProposing = 512
	// maxPlanned is how many commands of a plan are proposed before the plan is computed again.
	maxPlanned = 64
	// taskTimeout is the time allowed for one task. If the task does not finish, Decide returns it
	// again in a later pass.
	taskTimeout = 10 * time.Second
	// backoffAfterError is the backoff before a failed task is tried again.
	backoffAfterError = 500 * time.Millisecond
	// backoffAfterRefusal is how long a node waits before it reports a damaged replica again, after
	// group 0 has refused the report. The usual cause of a refusal is another repair in progress,
	// which takes a while.
	backoffAfterRefusal = 2 * time.Second
	// maxTransferBackoff is the longest backoff for a transfer of leadership that keeps failing. It
	// is long, because a leader accepts no proposals during each attempt.
	maxTransferBackoff = 10 * time.Second
	// maxRemovalBackoff is the longest that a node waits before it asks again whether a group that
	// it has left has a quorum.
	maxRemovalBackoff = 2 * time.Second
	// LookEvery is the interval at which a steward checks again on the groups that do not match the
	// catalog yet. In a large cluster, it is also the interval between plans.
	LookEvery = 200 * time.Millisecond
	// WeighEvery is the interval at which the leader of group 0 asks the nodes for their load, and
	// rebalances the cluster.
	WeighEvery = 10 * time.Second
	// batchDelayPerGroup, times the number of groups, is how long a steward of a large cluster lets
	// changes accumulate after a pass. For 10,000 groups that is 40 ms. Each commit of the catalog
	// copies the table of groups, so a larger table needs larger batches.
	batchDelayPerGroup = 4 * time.Microsecond

	// absentAfter is how long a node may be down before it loses its vote in group 0, and its
	// replicas to a successor, unless replace-after is shorter.
	absentAfter = time.Minute
	// While a node is down, the peers are asked whether they reach it: at least witnessRounds times
	// before it becomes absent, and at most once in minWitnessInterval. They have a peer timeout to
	// answer, and at least minWitnessTimeout.
	witnessRounds      = 5
	minWitnessInterval = time.Second
	minWitnessTimeout  = 2 * time.Second
	// maxEarlyWait applies after an outage of many nodes. It is the longest time for which plans
	// wait for the remaining nodes, before they move replicas to the nodes that came back first.
	maxEarlyWait = 5 * time.Minute
	// A node that has failed twice is on probation: it must stay up for firstProbation peer
	// timeouts before it is given leaderships. The period doubles with each further failure, up to
	// maxProbation peer timeouts. Once a node has stayed up for that maximum, its failures are
	// forgotten.
	firstProbation = 30
	maxProbation   = 600

	// ImportPause is the longest that an import waits before it repeats a step. It is short
	// compared with an election.
	ImportPause = 50 * time.Millisecond
	// firstImportPause is the first such wait, and each further one is twice as long. A new replica
	// usually leads within milliseconds, and a recovery makes one for each keyspace.
	firstImportPause = ImportPause / 16
	// lostQuorumWait is how long the import of a keyspace goes on while group 0 has no quorum.
	// Other long commands wait as long by default. quorumCheckEvery is how often it looks.
	lostQuorumWait   = 10 * time.Second
	quorumCheckEvery = time.Second

	// admitTimeout is how long a member works on another node's request to join. It is long enough
	// for several elections.
	admitTimeout = 20 * time.Second
	// confirmTimeout is how long a member waits for a majority of group 0 to answer, before it
	// tells a node with a new data directory to wait. That node asks again.
	confirmTimeout = 5 * time.Second
	// waitingLife is how long such a node is listed as waiting after its last request. It asks the
	// members in turn, and each may take confirmTimeout.
	waitingLife = 30 * time.Second
	// askVotersTimeout is how long a member waits for the voters' answers before it decides on the
	// replacement of a disk. The node that has asked waits for taskTimeout, and the command must be
	// committed in that time too. maxAsking is how many such questions go to one voter at a time.
	// It is half of peerrpc.PerPeer, which leaves room for other calls. Each batch takes a round
	// trip, so smaller ones would never get through the groups of a large cluster on a long path.
	askVotersTimeout = taskTimeout / 2
	maxAsking        = 2048
	// joinPoll is how often a member checks on a join that has to wait.
	joinPoll = LookEvery / 10
	// alivePeerTimeouts is how many peer timeouts a connection must last to prove that the process
	// at its other end is alive.
	alivePeerTimeouts = 3
	// maxAttempts is how often a command is built and proposed again when the cluster's topology
	// has changed under it. Administrative commands get one more attempt for each group.
	maxAttempts = 16
	// catchUpPeerTimeouts is how many peer timeouts a node tries to catch up with group 0 before it
	// refuses a call. That is long enough for an election.
	catchUpPeerTimeouts = 3
	// bulkHoldTime is how long automatic placements are held back after an operator's command that
	// they could conflict with. It is long enough for that command's next attempt.
	bulkHoldTime = time.Second

	// reservedRevocations is the number of entries in the limited list of revoked certificates that
	// routine work leaves free, so that a leaked certificate can still be revoked.
	reservedRevocations = 100
	// tokenTTL is how long a join token is valid. It is long enough to copy the token from one
	// terminal to another.
	tokenTTL = 10 * time.Minute
	// tokenWait is how long a member waits for an unknown join token to appear in its catalog. The
	// catalog may lag by as long as an election takes.
	tokenWait = time.Second

	// maxText is the greatest length of a text in a request to join, or in its reply.
	maxText = 512
)
