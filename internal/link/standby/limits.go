package standby

import "time"

const (
	// pollInterval is the time between two passes, and so bounds how old a copy's access rules can
	// be. busyInterval takes its place while keyspaces are being copied.
	pollInterval = 3 * time.Second
	busyInterval = time.Second
	// recheckInterval is how often the clusters are compared although neither has changed. It
	// notices sizes, and what has expired.
	recheckInterval = time.Minute
	// readTimeout bounds the reading of a description. It allows for skipping a few nodes that
	// are down.
	readTimeout = 20 * time.Second
	// policyTimeout bounds the changes of policy in one pass, so that a revocation does not wait
	// long behind them. The next pass does the rest.
	policyTimeout = 30 * time.Second
	// changeTimeout bounds one of those changes.
	changeTimeout = 10 * time.Second
	// surveyInterval is how often all voters of group 0 try to read the source.
	surveyInterval = 20 * time.Second
	// lastPlanTimeout bounds the question to the leader of group 0, for which a failover waits.
	lastPlanTimeout = time.Second
	// unreadableAfter is how long the source may fail before that is reported. It outlasts an
	// election there.
	unreadableAfter = 7 * time.Second

	// maxCopies bounds the links that are being made at a time. It exceeds the snapshots that a
	// node fetches in parallel, so that the other links can do their commits meanwhile.
	maxCopies = 16
	// The backoff after a link could not be made doubles from minRetry to maxRetry, because a try
	// can cost the source a snapshot.
	minRetry = 2 * time.Second
	maxRetry = 2 * time.Minute
)
