package repair

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"flotilla/catalog"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/starts"
	"flotilla/internal/util/ticks"
	"flotilla/quictransport"
	"flotilla/raft/wire"
)

// A node that finds its data directory to be an old copy rejoins only if a peer dials it. It waits
// for that for dialWait plus dialElections election timeouts. That is ample, because a peer dials a
// missing node about once a second.
const (
	dialWait      = 10 * time.Second
	dialElections = 5
)

// refusedElections is the number of election timeouts for which most peers must refuse the node's
// data directory before the node believes them. The delay lets a peer whose catalog is outdated
// catch up.
const refusedElections = 5

// Rejoiner has the operations of the node that a Directory needs. Only Rejoin may block.
type Rejoiner interface {
	// Accepting returns the peers that are connected.
	Accepting() []wire.NodeID
	// Withdraw stops the node from talking to its peers, as quictransport.Transport.Withdraw does.
	// The channel becomes ready when a peer dials the node afterwards. That shows that the peers
	// expect the node at this address.
	Withdraw(why string) (dialed <-chan struct{})
	// QuarantineAll takes every replica out of service until the node is opened again.
	QuarantineAll(why error)
	// Rejoin asks the cluster to give up this data directory. Once the cluster has agreed, the node
	// stops with an error. At its next start it joins again, with a new directory.
	Rejoin(context.Context) error
	// Fail stops the node with the given error. The operator must then decide what becomes of the
	// directory.
	Fail(why error)
}

// Directory acts on evidence that a node's data directory is an older copy of itself, or a clone.
// Such a directory is called reverted. A node that runs from one may have forgotten votes and
// entries that others count on. All exported fields are required, and the methods are safe for
// concurrent use.
//
// There are four kinds of evidence, and each marks the directory as reverted in the field Starts:
//   - A peer knows of a later start or commit of this node than the directory has. The transport
//     reports that to Starts itself.
//   - A peer is connected to another process with this node's identity, and no peer accepts this
//     process (HandleEvent).
//   - Most peers refuse this process, because they have another data directory on record for this
//     node (watchRefusals).
//   - A peer says that a recovery has given this directory up (HandleEvent).
//
// watchStarts waits for that mark. It then takes the node out of the cluster, and either has it
// rejoin or stops it with an error.
type Directory struct {
	Self wire.NodeID
	// Addr is the address at which the node listens.
	Addr            string
	ElectionTimeout time.Duration
	// Starts is the file in which the node records its starts. It also holds the mark that the
	// directory is reverted.
	Starts *starts.File
	// View returns the node's current catalog.
	View func() *catalog.View
	Node Rejoiner
	Log  *slog.Logger

	// replaced tallies the peers that refuse this data directory. Note adds a peer, Retract removes
	// it, and Reached reports whether they are more than half of the other nodes.
	replaced bootstrap.Verdict
}

// Run waits for evidence and acts on it, until ctx ends.
func (d *Directory) Run(ctx context.Context) {
	var refusals sync.WaitGroup
	refusals.Go(func() { d.watchRefusals(ctx) })
	d.watchStarts(ctx)
	refusals.Wait()
}

// HandleEvent looks for evidence in an event of the transport. e.Said returns the reason that a
// peer gave for closing the connection.
func (d *Directory) HandleEvent(e quictransport.Event) {
	switch {
	case e.Said() == quictransport.ReasonGeneration:
		// The peer has another data directory (generation) on record for this node.
		d.replaced.Note(e.Peer)
	case e.Said() == quictransport.ReasonGivenUp:
		// One peer's word must be enough. The directories that were given up may be a majority,
		// which would accept each other and go on as a second cluster.
		d.Starts.Revert(fmt.Sprintf("node %d says that the cluster has given it up", e.Peer))
	case e.Kind == quictransport.EventConnected:
		d.replaced.Retract(e.Peer)
	case e.Said() == quictransport.ReasonClone && len(d.Node.Accepting()) == 0:
		// The peer is connected to another process with this node's identity, and no peer accepts
		// this process.
		d.Starts.Revert(fmt.Sprintf("node %d is connected to another process of node %d", e.Peer, d.Self))
	}
}

// watchRefusals detects a data directory that was restored from a disk image taken before the node
// last rejoined. A node rejoins with a new directory, and its peers then forget the starts from the
// old one. So their refusal to connect is the only evidence. The refusals count only while the
// peers that accept this process are no quorum of group 0. Nodes that return to their earlier
// directories together do accept each other.
func (d *Directory) watchRefusals(ctx context.Context) {
	// refused counts the election timeouts in a row in which most peers have refused this
	// directory.
	for refused := 0; refused <= refusedElections; {
		if ticks.Sleep(ctx, d.ElectionTimeout) != nil {
			return
		}
		refused++
		if !d.isRefused() {
			refused = 0
		}
	}
	d.Starts.Revert(fmt.Sprintf("most peers report that this data directory of node %d was replaced "+
		"by another", d.Self))
}

func (d *Directory) isRefused() bool {
	view, accepting := d.View(), d.Node.Accepting()
	unopposed := len(accepting) == 0 || d.replaced.Unopposed(d.Self, view, accepting)
	return d.replaced.Reached(d.Self, view) && unopposed
}

// watchStarts waits until the data directory is marked as reverted. The node then stops talking to
// its peers immediately. If a peer dials it at this address, it rejoins as it would after losing
// its disk. If none does, it may be a clone that runs beside the real node, so it stops with
// an error.
func (d *Directory) watchStarts(ctx context.Context) {
	select {
	case <-d.Starts.Reverted():
	case <-ctx.Done():
		return
	}

	why := d.Starts.Err()
	dialed := d.Node.Withdraw(why.Error())
	d.Log.Error("this node's data contradicts what it stored before: it stops participating, and rejoins when the others agree",
		"error", why)
	d.Node.QuarantineAll(why)
	select {
	case <-dialed:
		if err := d.Node.Rejoin(ctx); err != nil && ctx.Err() == nil {
			d.Node.Fail(errors.Join(why, &catalog.UnsafeError{
				What: err.Error(),
				Next: "to set its data aside and rejoin, start the node with --join and --start-empty ID:LABEL",
			}))
		}
	case <-time.After(dialWait + dialElections*d.ElectionTimeout):
		d.Node.Fail(errors.Join(why, &catalog.UnsafeError{
			What: fmt.Sprintf("no peer expects node %d at %s", d.Self, d.Addr),
			Next: "if the node runs elsewhere, leave this copy stopped, and keep it if it may have writes of its own; " +
				"if not, start it at its registered address while the others run; " +
				"if they stop with this error too, put the newer disks back, or make a new cluster from the " +
				"directories with `flotilla offline save` and `flotilla cluster restore`",
		}))
	case <-ctx.Done():
	}
}
