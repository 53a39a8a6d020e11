package repair

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/birth"
	"flotilla/catalog/starts"
	"flotilla/internal/util/ticks"
	"flotilla/quictransport"
	"flotilla/raft/wire"
)

// A node whose data directory went back in time (is "reverted") waits for a peer to dial it, for
// dialWait plus dialElections election timeouts. A peer that misses a node dials it about once
// a second.
const (
	dialWait      = 10 * time.Second
	dialElections = 5
)

// refusedElections is for how many election timeouts most peers must refuse the data directory
// before the node believes them. It gives peers with a lagging catalog time to catch up.
const refusedElections = 5

// Rejoiner is the node as a Directory sees it. Only Rejoin may block.
type Rejoiner interface {
	// Isolated reports whether no peer is connected.
	Isolated() bool
	// Withdraw stops the node from talking to its peers, as quictransport.Transport.Withdraw does.
	// The channel tells when a peer has dialed the node afterwards, which shows that the peers
	// expect the node at this address.
	Withdraw(why string) (dialed <-chan struct{})
	// QuarantineAll takes every replica out of service until the node is opened again.
	QuarantineAll(why error)
	// Rejoin asks the cluster to give up this directory. Once it has agreed, the node fails, and
	// rejoins at its next start.
	Rejoin(context.Context) error
	// Fail ends the node, and leaves the directory to the operator.
	Fail(why error)
}

// Directory acts on evidence that a node's data directory is an older copy of itself, or a clone.
// Such a directory is called reverted. The node may have forgotten votes and entries that others
// count on. All exported fields are required, and the methods are safe for concurrent use.
//
// There are three kinds of evidence, and each marks the directory as reverted in Starts:
//   - A peer knows of a later start or commit of this node than the directory has. The transport
//     reports that to Starts itself.
//   - A peer is connected to another process with this node's identity, and no peer accepts this
//     process (HandleEvent).
//   - Most peers know the node by another data directory (watchRefusals).
//
// watchStarts then takes the node out of the cluster, and either has it rejoin or fails it.
type Directory struct {
	Self wire.NodeID
	// Addr is where the node listens.
	Addr            string
	ElectionTimeout time.Duration
	// Starts is the record of this node's process starts, which says whether the directory is
	// reverted.
	Starts *starts.File
	View   func() *catalog.View
	Node   Rejoiner
	Log    *slog.Logger

	replaced birth.Verdict // a tally of the peers that know this node by another data directory
}

// Run waits for evidence and acts on it, until ctx ends.
func (d *Directory) Run(ctx context.Context) {
	var refusals sync.WaitGroup
	refusals.Go(func() { d.watchRefusals(ctx) })
	d.watchStarts(ctx)
	refusals.Wait()
}

// HandleEvent takes the evidence from an event of the transport. Event.Said is the reason that a
// peer gave for closing the connection.
func (d *Directory) HandleEvent(e quictransport.Event) {
	switch {
	case e.Said() == quictransport.ReasonGeneration:
		// The peer knows this node by another data directory.
		d.replaced.Note(e.Peer)
	case e.Kind == quictransport.EventConnected:
		d.replaced.Retract(e.Peer)
	case e.Said() == quictransport.ReasonClone && d.Node.Isolated():
		// The peer is connected to another process with this node's identity, and no peer accepts
		// this process.
		d.Starts.Revert(fmt.Sprintf("node %d is connected to another process of node %d", e.Peer, d.Self))
	}
}

// watchRefusals detects a data directory that was restored from a disk image taken before the node
// last rejoined. A node rejoins with a new directory, and its peers then keep no record of the
// starts from the old one. So their refusal to connect is the only evidence. The refusals count
// only while no peer accepts this process.
func (d *Directory) watchRefusals(ctx context.Context) {
	// refused counts the election timeouts in a row in which most peers have refused this directory
	// and none has accepted it.
	for refused := 0; refused <= refusedElections; {
		if ticks.Sleep(ctx, d.ElectionTimeout) != nil {
			return
		}
		refused++
		if !d.replaced.Reached(d.Self, d.View()) || !d.Node.Isolated() {
			refused = 0
		}
	}
	d.Starts.Revert(fmt.Sprintf("most peers know node %d by a data directory that has replaced this one", d.Self))
}

// watchStarts waits for evidence that the data directory is reverted. The node then stops talking
// to its peers immediately. If peers look for the node at this address, it rejoins as after a lost
// disk. If they do not, it may be a clone beside the real node, and fails.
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
			d.Node.Fail(errors.Join(why, &birth.UnsafeError{
				What: err.Error(),
				Next: "start the node with an empty directory to rejoin",
			}))
		}
	case <-time.After(dialWait + dialElections*d.ElectionTimeout):
		d.Node.Fail(errors.Join(why, &birth.UnsafeError{
			What: fmt.Sprintf("no peer expects node %d at %s", d.Self, d.Addr),
			Next: "if the node runs elsewhere, discard this copy; if not, start it at its registered address while the others run",
		}))
	case <-ctx.Done():
	}
}
