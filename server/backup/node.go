package backup

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"

	"flotilla"
	"flotilla/internal/util/guard"
	"flotilla/server/keyspaces"
)

// panicLabel names the backup's work in the report of a panic.
const panicLabel = "the backup"

// Node is what the backup's jobs at one node share: access to the node and to the bucket, their
// lifetime, and their last errors. It holds no state of any single job.
type Node struct {
	keyspaces *keyspaces.Node
	host      *flotilla.Host
	// dir is the node's data directory.
	dir   string
	log   *slog.Logger
	guard *guard.Guard

	// workErrors keeps the last error of each kind of work.
	workErrors workErrors
	// requests counts this node's requests to the bucket.
	requests atomic.Int64
	// indexes caches the indexes of the packs that the node has read recently.
	indexes indexCache

	// stop is closed to ask for a last round. ctx ends after that round, and tasks counts the
	// goroutines that must then return.
	stop   chan struct{}
	ctx    context.Context
	cancel context.CancelFunc
	tasks  sync.WaitGroup
}

// newNode returns a Node that must be closed. log may be nil.
func newNode(node *keyspaces.Node, dir string, log *slog.Logger) *Node {
	n := &Node{
		keyspaces: node,
		host:      node.Host(),
		dir:       dir,
		log:       cmp.Or(log, slog.New(slog.DiscardHandler)),
		guard:     node.Guard(),
		stop:      make(chan struct{}),
	}
	n.ctx, n.cancel = context.WithCancel(context.Background())
	n.workErrors.log = n.log
	clockService.Serve(n.host, n.serveClock)
	return n
}
