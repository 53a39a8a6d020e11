package backup

import "time"

// These are the intervals and limits that several jobs of a node share.
const (
	// pollInterval is how often a node checks whether a round should come early.
	pollInterval = shipInterval / 10
	// followerCheckAfter is how long a follower holds unshipped commands before it asks its peers
	// whether they are shipped. If it knows no leader, it then ships them itself.
	followerCheckAfter = 3 * shipInterval
	// sortInterval is how often packs are sorted, unless a quarter of the retention period is less.
	// A longer interval slows down a restore, which reads the index of every unsorted pack. A shorter
	// one costs more requests: each sorting makes one for every keyspace that has changed.
	sortInterval = 30 * time.Minute
	// markerCheckInterval is how often the coordinator checks between audits that the timeline is
	// still announced, as long as data is shipped.
	markerCheckInterval = 5 * time.Minute

	// gossipTimeout is how long a node waits for the replies of the other nodes.
	gossipTimeout = time.Second
	// shipNowTimeout is how long a request for an early round waits for that round.
	shipNowTimeout = time.Second
	// probeTimeout bounds a few small requests to the bucket, such as the probe of all nodes.
	probeTimeout = 25 * time.Second
	// putTimeout bounds the upload of a pack or a beat.
	putTimeout = time.Minute
	// maintenanceTimeout bounds long work on the folder, such as one sorting or one audit.
	maintenanceTimeout = time.Hour
	// closeTimeout is how long Close tries to ship the last changes. Close then waits as long again
	// for the goroutines, which may hang on a backup directory that does not answer.
	closeTimeout = 2 * time.Second

	// maxShareBytes is the most that one keyspace adds to a pack, so that a tenant with a backlog
	// delays no other. It also bounds each read of a Raft log.
	maxShareBytes = 4 << 20
)
