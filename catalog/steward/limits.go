package steward

import "time"

// MaxNodes is the largest size of a cluster, not counting removed nodes. It equals
// client/protocol.MaxNodes and is twice the tested size. It cannot exceed wire.MaxMembers, because
// every node is a member of group 0.
const MaxNodes = 128

// Limits and intervals of a steward.
const (
	// maxTasks bounds the running tasks. Tasks that run together share commits and messages.
	maxTasks = 512
	// maxProposing bounds the commands of one PlaceAll or CreateGroups that are under way.
	maxProposing = 512
	// maxPlanned bounds the commands of one plan that are proposed before the plan is recomputed.
	maxPlanned = 64
	// taskTimeout bounds one task. Decide returns an unfinished task again.
	taskTimeout = 10 * time.Second
	// backoffAfterError is the backoff before a failed task is tried again.
	backoffAfterError = 500 * time.Millisecond
	// backoffAfterRefusal is the backoff before damage is reported again. The usual cause is
	// another repair, which takes a while.
	backoffAfterRefusal = 2 * time.Second
	// backoffAfterTransfer is the backoff after transfers that keep failing: a leader takes no
	// proposals while it tries.
	backoffAfterTransfer = 10 * time.Second
	// LookEvery is the interval at which a steward checks unfinished groups again, and at which
	// a large cluster is planned.
	LookEvery = 200 * time.Millisecond
	// WeighEvery is the interval at which the leader of group 0 asks the nodes for their load, and
	// so at which it rebalances.
	WeighEvery = 10 * time.Second
	// batchDelayPerGroup, times the number of groups, is how long a steward of a large cluster
	// lets changes accumulate after a pass. Each commit of the catalog copies the table of groups,
	// so a larger table needs larger batches.
	batchDelayPerGroup = 4 * time.Microsecond

	// absentAfter is how long a node may be down before it loses its vote in group 0, unless
	// replace-after is shorter.
	absentAfter = time.Minute
	// maxEarlyWait is how long the first nodes that are back from an outage wait for the others
	// before replicas move to them.
	maxEarlyWait = 5 * time.Minute
	// A node that has failed twice is on probation: it must stay up for firstProbation peer
	// timeouts (Config.Silence) before it is given leaderships. The period doubles with each
	// further failure, up to maxProbation peer timeouts. A node that stays up for that long has a
	// clean record again.
	firstProbation = 30
	maxProbation   = 600

	// ImportPause is how long an import waits before it repeats a step. It is short compared with
	// an election.
	ImportPause = 50 * time.Millisecond

	// admitTimeout bounds how long a member works on one node's join: several elections.
	admitTimeout = 20 * time.Second
	// joinPoll is how often a member checks on a join that has to wait.
	joinPoll = LookEvery / 10
	// alivePeerTimeouts is how many peer timeouts (Config.Silence) a connection must last to show
	// that its process is alive.
	alivePeerTimeouts = 3
	// maxAttempts bounds how often a command is decided again because the topology changed
	// meanwhile. Administrative commands get one more attempt for each group.
	maxAttempts = 16
	// catchUpPeerTimeouts is how many peer timeouts (Config.Silence) a node tries to catch up
	// before it refuses a call: enough for an election.
	catchUpPeerTimeouts = 3
	// yieldFor is how long bulk plans yield to an operator's command. It covers the time until that
	// command's next attempt.
	yieldFor = time.Second

	// reservedRevocations is the number of places in the list of revocations that routine work
	// leaves free, so that a leaked certificate can still be revoked.
	reservedRevocations = 100
	// tokenTTL is how long a join token is valid, long enough to carry it from one terminal to
	// another.
	tokenTTL = 10 * time.Minute
	// tokenWait is how long a member waits for an unknown token to appear in its catalog, which may
	// lag by up to an election.
	tokenWait = time.Second

	// maxText bounds the texts of a joiner's request and of a member's reply.
	maxText = 512
)
