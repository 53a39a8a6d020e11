package local

import (
	"time"

	"flotilla/server/backup/internal/contents"
)

// These are the intervals and limits that several jobs of a node share.
const (
	// PollInterval is how often a node checks whether a round should come early.
	PollInterval = contents.ShipInterval / 10
	// FollowerCheckAfter is how long a follower waits before it asks its peers whether its pending
	// commands were uploaded. If it knows no leader, it then uploads them itself.
	FollowerCheckAfter = 3 * contents.ShipInterval
	// SortInterval is how often packs are sorted, unless a quarter of the retention period is less.
	// A longer interval slows down a restore, which reads the index of every unsorted pack. A
	// shorter one costs more requests: each sorting makes one for every keyspace that changed.
	SortInterval = 30 * time.Minute
	// MarkerCheckInterval is how often the coordinator checks between audits that the timeline is
	// still announced, as long as data is uploaded.
	MarkerCheckInterval = 5 * time.Minute

	// GossipTimeout is how long a node waits for the replies of the other nodes.
	GossipTimeout = time.Second
	// ShipNowTimeout is how long a request for an early round waits for that round.
	ShipNowTimeout = time.Second
	// ProbeTimeout bounds a few small requests to the bucket, such as the probe of all nodes.
	ProbeTimeout = 25 * time.Second
	// PutTimeout bounds the upload of a pack or a beat.
	PutTimeout = time.Minute
	// maintenanceTimeout bounds long work on the folder, such as one sorting or one audit.
	maintenanceTimeout = time.Hour
	// CloseTimeout is how long Close tries to upload the last changes. Close then waits as long
	// again for the goroutines, which may hang on a backup directory that does not answer.
	CloseTimeout = 2 * time.Second

	// MaxShareBytes is the most that one keyspace adds to a pack, so that a tenant with a backlog
	// delays no other. It also bounds each read of a Raft log.
	MaxShareBytes = 4 << 20
)
