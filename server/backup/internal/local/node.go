package local

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/inside"
	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/keyspaces"
)

// PanicLabel names the backup's work in the report of a panic.
const PanicLabel = "the backup"

// Node is what the backup's jobs at one node share: access to the node and to the bucket, their
// lifetime, and their last errors. It holds no state of any single job.
type Node struct {
	Keyspaces *keyspaces.Node
	Host      *flotilla.Host
	// Dir is the node's data directory.
	Dir   string
	Log   *slog.Logger
	Guard *guard.Guard

	// WorkErrors keeps the last error of each kind of work.
	WorkErrors workErrors
	// Requests counts this node's requests to the bucket.
	Requests atomic.Int64
	// Indexes caches the indexes of the packs that the node has read recently.
	Indexes contents.IndexCache

	// Stop is closed to ask for a last upload round. Ctx ends after that round, and Tasks counts
	// the goroutines that must then return.
	Stop   chan struct{}
	Ctx    context.Context
	Cancel context.CancelFunc
	Tasks  sync.WaitGroup
}

// NewNode returns a Node that must be closed. log may be nil.
func NewNode(node *keyspaces.Node, dir string, log *slog.Logger) *Node {
	n := &Node{
		Keyspaces: node,
		Host:      node.Host(),
		Dir:       dir,
		Log:       cmp.Or(log, slog.New(slog.DiscardHandler)),
		Guard:     node.Guard(),
		Stop:      make(chan struct{}),
	}
	n.Ctx, n.Cancel = context.WithCancel(context.Background())
	n.WorkErrors.log = n.Log
	ClockService.Serve(n.Host, n.serveClock)
	return n
}

// StartOnceServing runs a loop that writes to the backup or deletes something, once the cluster
// reaches an upgrade level at which this version serves.
func (n *Node) StartOnceServing(loop func()) {
	n.Tasks.Go(func() {
		if inside.Host(n.Host).WaitMinLevel(n.Ctx) == nil {
			n.Guard.Loop(n.Ctx, PanicLabel, loop)
		}
	})
}

// Cluster returns the id of the node's cluster.
func (n *Node) Cluster() wire.ClusterID { return n.Host.View().Identity.ClusterID }

// Close uploads the last changes if that is quick, and stops. Call it once, before the host closes.
func (n *Node) Close() {
	close(n.Stop)
	select {
	case <-n.Ctx.Done():
	case <-time.After(CloseTimeout):
	}
	n.Abandon()
}

// Abandon stops without uploading anything more, as a crash would.
func (n *Node) Abandon() {
	n.Cancel()
	done := make(chan struct{})
	go func() {
		n.Tasks.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(CloseTimeout):
	}
}

// WhileFollowed returns a context for long work under the backup settings b. It ends when the
// settings in the catalog change, or after maintenanceTimeout. This lets an operator leave a
// hanging bucket for another.
func (n *Node) WhileFollowed(ctx context.Context, b catalog.Backup) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, maintenanceTimeout)
	n.Tasks.Go(func() {
		for view := range n.Host.Topology(ctx) {
			if !view.Backup().Equal(b) {
				cancel()
			}
		}
	})
	return ctx, cancel
}
