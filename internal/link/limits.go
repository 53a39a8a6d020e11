package link

import "time"

const (
	// A runner asks for the source's revision every busyProbeInterval while that changes, which
	// bounds the error of the lag. Otherwise it asks every idleProbeInterval, which is most of what
	// an idle standby costs.
	busyProbeInterval = 250 * time.Millisecond
	idleProbeInterval = 2 * time.Second
	// probeTimeout is how long a member may take to answer before the runner tries the others.
	probeTimeout = 2500 * time.Millisecond
	// unreachableAfter is the silence after which a source is reported. It outlasts an election
	// there, or leaving a hung member.
	unreachableAfter = 7 * time.Second
	// watchIdleTimeout is how long a watch may deliver nothing although the source is ahead. It
	// doubles each time, up to maxWatchIdleTimeout, because a large response on a slow network
	// looks the same.
	watchIdleTimeout    = 5 * time.Second
	maxWatchIdleTimeout = 10 * time.Minute

	// The backoff before another connection doubles from minReconnect to maxReconnect.
	minReconnect = 50 * time.Millisecond
	maxReconnect = 2 * time.Second
	// recheckRestored is the wait before a restored source is checked again.
	recheckRestored = 10 * time.Second
	// The backoff after a failed copy doubles from minRecopy to maxRecopy, because each try costs
	// the source a snapshot.
	minRecopy = 2 * time.Second
	maxRecopy = 10 * time.Minute
	// discardInterval is the wait before each try to delete replaced copies that were left behind,
	// and bounds that try.
	discardInterval = 15 * time.Second
	// maxSnapshots bounds the snapshots that a node fetches at once.
	maxSnapshots = 2

	// mirrorInterval is how often leases, users and compactions are polled. It is a multiple of
	// idleProbeInterval, so both share a wake-up.
	mirrorInterval = 3 * idleProbeInterval
	// membersInterval is how often the members that the link does not follow are asked for their
	// revisions.
	membersInterval = 15 * idleProbeInterval
	// After a slow poll, the runner sleeps mirrorBackoffFactor times as long as the poll took, up
	// to maxMirrorBackoff. So a million leases are listed less often.
	mirrorBackoffFactor = 10
	maxMirrorBackoff    = 5 * time.Minute
	// backoffPerLease bounds the sleep after listing leases, in proportion to their number.
	backoffPerLease = maxMirrorBackoff / 1_000_000
	// Without an Auth revision, users are listed every listUsersInterval, and their passwords
	// copied every copyUsersInterval.
	listUsersInterval = 30 * time.Second
	copyUsersInterval = time.Hour
	// leaseBatch is the number of leases that are read from the copy, or granted, in one step.
	leaseBatch = 1024

	// maxQueuedBytes and maxQueuedResponses bound what waits to be replayed. A larger response
	// waits alone.
	maxQueuedBytes     = 4 << 20
	maxQueuedResponses = 1024
	// eventBytes is the memory of a decoded event besides its key and value.
	eventBytes = 200
	// replayInterval is the minimum time between two batches unless clients are forwarded, so that
	// a busy source causes few fsyncs here.
	replayInterval = 10 * time.Millisecond
	// replayTimeout bounds one command.
	replayTimeout = 30 * time.Second

	// watchBatch is the number of revisions that etcd sends to a watch that is behind, each time it
	// has read the whole backlog.
	watchBatch = 1000
	// These estimate the cost of a watch at etcd, in bytes of a snapshot. Reading one event costs
	// eventCost, plus half the event's size. Sending it costs as much as sendPasses readings. The
	// figures are several times the CPU time measured at etcd, because the size of a backlog is
	// only estimated.
	eventCost  = 1500
	sendPasses = 2
	// minSnapshotCost is the least size, in bytes, that is assumed for a snapshot when its cost is
	// compared with a watch's. So a short burst at a small source does not end the watch.
	minSnapshotCost = 16 << 20
	// If two responses of a watch are handled more than watchStall apart, the last probe of the
	// source's revision may be out of date.
	watchStall = idleProbeInterval + time.Second

	// A new watch repeats up to overlapRevisions of the copy's last revisions, as long as those fit
	// in overlapBytes.
	overlapRevisions = 64
	overlapBytes     = 2 << 20
	// lineagePage is the number of keys in one read of the source. It is small enough not to delay
	// the source's writes.
	lineagePage = 500
	// A restore can bump the revision, which skips revisions without writing anything. If minBump
	// compacted revisions have left no trace in the source's keys, they are taken for such a bump.
	// minLossyBump is the lower threshold that applies if the source also lacks the copy's
	// newest key.
	minBump      = 500_000
	minLossyBump = 100

	// comparePageKeys bounds one read of a comparison, which also ends at 1 MiB. maxCompareSleep
	// bounds the sleep after it.
	comparePageKeys = 500
	maxCompareSleep = 50 * time.Millisecond
	// compareTries is how often a step of a comparison is tried while the source changes. A page of
	// keys is cheap, and gets more tries.
	compareTries     = 3
	comparePageTries = 20
	// compareCatchUp is how long a comparison waits for a copy that lags.
	compareCatchUp = 30 * time.Second
	// maxNamedKey bounds the bytes of a key that a difference shows.
	maxNamedKey = 1024

	// A leader asks its voters about the source every surveyInterval. A node makes surveysPerSecond
	// such surveys at most, so with many links each is made less often.
	surveyInterval   = 5 * time.Second
	surveysPerSecond = 10
	// In a survey, a voter remembers its last read of the source. It repeats a successful read only
	// after servedMemory, and a failing one after failureMemory, because a read may need a login,
	// which costs the source a bcrypt hash. In between, the voter only checks its files and
	// connects.
	servedMemory  = 10 * time.Minute
	failureMemory = 2 * time.Minute
	// surveySlack is how much longer than its question allows a voter may take to answer.
	surveySlack = 2 * time.Second
	// deadAfter is how long a URL that has worked must fail before status names it. It outlasts the
	// restart of a member.
	deadAfter = 30 * time.Second
	// enoughMembers is the number of named members that suffices for a source of any size. A
	// flotilla cluster may have a hundred.
	enoughMembers = 5

	// fencedProbeTimeout replaces probeTimeout in a hand-over while an aborted switch may have left
	// the source read-only.
	fencedProbeTimeout = time.Second
	// stragglerWait is how long a survey waits for further voters after the first has been served.
	// It is also how long ownAccess waits for one member before it asks all.
	stragglerWait = 200 * time.Millisecond
	// The backoff of a leader that finds no successor doubles from surveyInterval to
	// maxSuccessorBackoff.
	maxSuccessorBackoff = 30 * time.Second
	// handOverInterval is the least time between two hand-overs of one keyspace by one node, in
	// case the source's answers come and go.
	handOverInterval = 10 * time.Second

	// leaderTimeout is how long a call looks for a keyspace's runner.
	leaderTimeout = 10 * time.Second
	// maxInterruptions is the number of runners that may end under one call.
	maxInterruptions = 3
	// identifyTimeout bounds the check of a new source.
	identifyTimeout = 9 * time.Second
	// maxOtherNodes bounds the nodes that repeat such a check after it has failed, since a wrong
	// password costs the source a hash at each.
	maxOtherNodes = 4
	// maxObservations bounds the times that are kept for the lag.
	maxObservations = 1024
	// maxReasonBytes bounds a sentence that is stored in the link.
	maxReasonBytes = 300
)
