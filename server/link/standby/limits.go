package standby

import "time"

// These are the intervals and bounds of a standby. The leader of group 0 runs a loop. In each pass
// it reads a description of both clusters, and brings the copies in line with their originals.
const (
	// pollInterval is the time between two passes, and so bounds how old a copy's access rules can
	// be. busyInterval takes its place while keyspaces are being copied.
	pollInterval = 3 * time.Second
	busyInterval = time.Second
	// recheckInterval is how often both descriptions are read in full although neither cluster
	// reports a change. That is how the loop notices new sizes of keyspaces, and what has expired.
	recheckInterval = time.Minute
	// readTimeout bounds the reading of one cluster's description. It allows for skipping a few
	// nodes that are down.
	readTimeout = 20 * time.Second
	// policyTimeout bounds the time that one pass spends on giving the copies the policies (access
	// and settings) of their originals. The next pass does the rest. Without the bound, a new
	// revocation of a certificate could wait long for that next pass.
	policyTimeout = 30 * time.Second
	// changeTimeout bounds a single change of a policy.
	changeTimeout = 10 * time.Second
	// surveyInterval is how often all voters of group 0 try to read the source, so that the group
	// can be led by a voter that succeeds.
	surveyInterval = 20 * time.Second
	// lastPlanTimeout bounds the wait for the leader of group 0 to send its last plan for the
	// standby. It is short, because a failover waits for that answer.
	lastPlanTimeout = time.Second
	// unreadableAfter is how long reading the source may fail before the failure is reported. It is
	// longer than an election at the source takes.
	unreadableAfter = 7 * time.Second

	// maxCopies bounds how many links are being made at a time. A link makes one keyspace follow
	// its original, and making it takes both a snapshot from the source and some commits. The bound
	// exceeds the number of snapshots that a node fetches in parallel, so that some links can do
	// their commits while others fetch.
	maxCopies = 16
	// The backoff after a link could not be made doubles from minRetry to maxRetry, because a try
	// can cost the source a snapshot.
	minRetry = 2 * time.Second
	maxRetry = 2 * time.Minute
)
