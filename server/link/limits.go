package link

import "time"

const (
	// These constants use the words of the package comment. The runner does the link's work at the
	// copy's leader. It watches the source, and replays the events by proposing them to the copy.
	// The lag is how far the copy is behind.
	//
	// A probe asks the source for its current revision, to measure the lag. While that revision
	// changes, a runner probes every busyProbeInterval, which bounds the error of the lag.
	// Otherwise it probes every idleProbeInterval. Those probes are most of the cost of an
	// idle link.
	busyProbeInterval = 250 * time.Millisecond
	idleProbeInterval = 2 * time.Second
	// probeTimeout is how long a member may take to answer before the runner tries the others. For
	// a session's probes, it stands still while the answer may be queued behind other bytes.
	probeTimeout = 2500 * time.Millisecond
	// unreachableAfter is how long a source may be silent before status reports it as unreachable.
	// It is longer than an election at the source, and than it takes to switch away from a
	// hung member.
	unreachableAfter = 7 * time.Second
	// watchIdleTimeout is how long no byte of a watch may arrive although the source is ahead,
	// before it is started again. The timeout doubles each time, up to maxWatchIdleTimeout, because
	// etcd sends nothing until it has read the whole backlog of a watch.
	watchIdleTimeout    = 5 * time.Second
	maxWatchIdleTimeout = 10 * time.Minute

	// The backoff before another connection doubles from minReconnect to maxReconnect.
	minReconnect = 50 * time.Millisecond
	maxReconnect = 2 * time.Second
	// recheckRestored is the wait before a source that was found to be restored from a backup is
	// checked again.
	recheckRestored = 10 * time.Second
	// The backoff after a failure to copy the source's snapshot doubles from minRecopy to
	// maxRecopy. It is long, because each try makes the source send a snapshot.
	minRecopy = 2 * time.Second
	maxRecopy = 10 * time.Minute
	// Copying a new snapshot replaces the old copy. discardInterval is the wait before each try to
	// delete such old copies, and also bounds that try.
	discardInterval = 15 * time.Second
	// maxSnapshots bounds the snapshots that a node fetches concurrently.
	maxSnapshots = 2

	// A watch does not report leases, users and compactions, so the runner polls ("mirrors") them
	// every mirrorInterval. It is a multiple of idleProbeInterval, so that an idle runner wakes
	// only once for both.
	mirrorInterval = 3 * idleProbeInterval
	// membersInterval is how often the runner asks the members other than the one that it watches
	// for their revisions.
	membersInterval = 15 * idleProbeInterval
	// After a slow poll, the runner sleeps mirrorBackoffFactor times as long as the poll took, up
	// to maxMirrorBackoff. So a million leases are listed less often.
	mirrorBackoffFactor = 10
	maxMirrorBackoff    = 5 * time.Minute
	// backoffPerLease bounds the sleep after listing leases, in proportion to their number.
	backoffPerLease = maxMirrorBackoff / 1_000_000
	// Some sources report no Auth revision, which would show when their users change. Their users
	// are listed every listUsersInterval, and their passwords copied every copyUsersInterval.
	listUsersInterval = 30 * time.Second
	copyUsersInterval = time.Hour
	// leaseBatch is the number of leases that are read from the copy, or granted, in one step.
	leaseBatch = 1024
	// leaseLookupTimeout is how long a batch of revisions waits for the TTLs of its new leases.
	leaseLookupTimeout = time.Second

	// maxQueuedBytes and maxQueuedResponses bound the watch responses that wait to be replayed. A
	// single response that is larger is queued only when the queue is empty. A watch that keeps up
	// has one revision in each response, and a response stays for two round trips between the
	// copy's voters. So at 200 ms the queue passes 20,000 small revisions a second.
	maxQueuedBytes     = 4 << 20
	maxQueuedResponses = 8192
	// maxReplayCommands bounds the commands with revisions that are under way at a time. That many
	// hold a full queue.
	maxReplayCommands = 8
	// maxReplayBytes bounds such commands for all links of a node. Beyond it, a link commits one at
	// a time. It is a quarter of the requests that may wait in a node, which leaves room for
	// clients.
	maxReplayBytes = 16 << 20
	// eventBytes is the memory of a decoded event besides its key and value.
	eventBytes = 200
	// replayInterval is the minimum time between two batches of replayed events, so that a busy
	// source causes few fsyncs here. It does not apply while the copy forwards clients' writes to
	// the source, since those clients wait for the replay.
	replayInterval = 10 * time.Millisecond
	// replayTimeout bounds the proposal of one command that replays events.
	replayTimeout = 30 * time.Second

	// watchBatch is how many revisions etcd sends at a time to a watch that is behind. For each
	// such batch, etcd reads the whole remaining backlog again.
	watchBatch = 1000
	// For a long backlog, a snapshot is cheaper for etcd than a watch. To compare the two, the cost
	// of a watch is expressed in bytes of a snapshot. Reading one event costs eventCost, plus half
	// the event's size. Sending it costs as much as reading it sendPasses times. The figures are
	// several times the CPU time measured at etcd, because the size of a backlog is only estimated.
	eventCost  = 1500
	sendPasses = 2
	// minSnapshotCost is the least size, in bytes, that is assumed for a snapshot when its cost is
	// compared with a watch's. So a short burst at a small source does not end the watch.
	minSnapshotCost = 16 << 20
	// If two responses of a watch are handled more than watchStall apart, the last probe may be out
	// of date. The runner then checks again whether a snapshot has become cheaper.
	watchStall = idleProbeInterval + time.Second

	// A new watch begins a little before the copy's end, so that the repeated events can be
	// compared with the copy. It repeats up to overlapRevisions revisions, as long as those fit in
	// overlapBytes.
	overlapRevisions = 64
	overlapBytes     = 2 << 20
	// lineagePage is the number of keys in one read, when the runner checks from the source's keys
	// that it continues the copy's history. It is small enough not to delay the source's writes.
	lineagePage = 500
	// A restore of the source can bump its revision, which skips revisions without writing
	// anything. If the source has compacted at least minBump revisions of which its keys show no
	// trace, the runner assumes such a restore. The lower threshold minLossyBump applies if the
	// source also lacks the copy's newest key.
	minBump      = 500_000
	minLossyBump = 100

	// A comparison checks the copy against the source, a page of keys at a time. comparePageKeys
	// bounds the keys of a page, which also ends at 1 MiB. maxCompareSleep bounds the pause after
	// each page.
	comparePageKeys = 500
	maxCompareSleep = 50 * time.Millisecond
	// compareTries is how often a step of a comparison is tried while the source changes. A page of
	// keys is cheap, and gets more tries.
	compareTries     = 3
	comparePageTries = 20
	// compareCatchUp is how long a comparison waits for a copy that lags.
	compareCatchUp = 30 * time.Second
	// maxNamedKey bounds the bytes of a key that the report of a difference quotes.
	maxNamedKey = 1024

	// In a survey, the copy's leader asks its voters whether they can reach the source. It does so
	// every surveyInterval. A node makes at most surveysPerSecond surveys, so with many links each
	// is surveyed less often.
	surveyInterval   = 5 * time.Second
	surveysPerSecond = 10
	// To answer a survey, a voter reads from the source. That may need a login, which costs the
	// source a bcrypt hash. So the voter remembers the result, for servedMemory after a success and
	// for failureMemory after a failure. Meanwhile it only checks its files of credentials, and
	// that it can connect.
	servedMemory  = 10 * time.Minute
	failureMemory = 2 * time.Minute
	// surveySlack is how much longer the leader waits for a voter's answer than the voter may wait
	// for the source.
	surveySlack = 2 * time.Second
	// deadAfter is how long a member's URL that has worked before must fail until status reports
	// it. It is longer than the restart of a member.
	deadAfter = 30 * time.Second
	// Status warns if the link's URLs do not lead to all members of the source. enoughMembers is
	// the number that suffices however large the source is, since a flotilla cluster may have a
	// hundred nodes.
	enoughMembers = 5

	// A leader that cannot reach the source hands its leadership over to a voter that can. That is
	// urgent if an aborted switch may have left the source read-only. The members then get only
	// fencedProbeTimeout to answer, instead of probeTimeout.
	fencedProbeTimeout = time.Second
	// stragglerWait is how long a survey waits for further voters, once one has reported that it
	// reaches the source. It is also how long ownAccess waits for one member before it asks all.
	stragglerWait = 200 * time.Millisecond
	// If a leader finds no voter to hand over to, its backoff doubles from surveyInterval to
	// maxHandOverBackoff.
	maxHandOverBackoff = 30 * time.Second
	// handOverInterval is the least time between two hand-overs of one keyspace by one node. It
	// keeps the leadership from moving constantly if the source answers only intermittently.
	handOverInterval = 10 * time.Second

	// leaderTimeout is how long a call from another node keeps trying to reach a keyspace's runner.
	leaderTimeout = 10 * time.Second
	// maxInterruptions is how often such a call is tried, if each time the runner ends before it
	// has answered.
	maxInterruptions = 3
	// identifyTimeout bounds the check that is made of a source before a new link to it is created.
	identifyTimeout = 9 * time.Second
	// If that check fails at this node, it is repeated at up to maxOtherNodes others. They are few,
	// since with a wrong password each costs the source a bcrypt hash.
	maxOtherNodes = 4
	// maxObservations bounds the list from which the lag is computed, which says when each of the
	// source's revisions was first seen.
	maxObservations = 1024
	// maxReasonBytes bounds a message for the operator that is stored in the link's record.
	maxReasonBytes = 300
)
