package host

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"flotilla/quictransport"
	"flotilla/raft/wire"
)

// This file keeps a node from serving while it is undecided.
//
// A node that has bootstrapped cannot tell whether its cluster is a new one, or whether it is a
// member that has come up without its data directory. Until its peers have told it, its empty
// replicas are no state of anything. So they neither stand for election (Config.HoldsElections of
// the engine) nor answer a stale read.
//
// A node with a list of founders decides when it has met them all (meetInitialMembers). A node that
// has bootstrapped alone has nobody to ask. It decides when no node has dialled it as a peer for
// Config.FoundingWait, since only a member of an earlier cluster would. Neither founds a cluster if
// it knows that it has been a member of one (WasMemberElsewhere).

// founding tracks whether the node's cluster is a new one.
type founding struct {
	// isWaiting is set while a node that has founded a cluster waits for the other nodes of
	// Config.InitialCluster. decided is closed when that wait is over, or at once if there is none.
	isWaiting atomic.Bool
	decided   chan struct{}
	// knownByOtherDisk tells the waiting node that a peer has refused its data directory. It then
	// sets lostDisk, and joins the cluster instead (wiped.go).
	knownByOtherDisk chan struct{}
	lostDisk         atomic.Bool
	// lastPeerDial is the latest attempt to connect to this node while it was undecided.
	lastPeerDial atomic.Pointer[peerDial]
	// earlierClusterSigns receives any evidence that these nodes have an earlier cluster that still
	// exists (refounded.go).
	earlierClusterSigns chan quictransport.Event
}

// isUndecided reports whether the node has yet to learn whether its cluster is a new one.
func (h *Host) isUndecided() bool {
	select {
	case <-h.founding.decided:
		return false
	default:
		return true
	}
}

// awaitDecision waits until the node is not undecided any more, or ctx ends.
func (h *Host) awaitDecision(ctx context.Context) {
	select {
	case <-h.founding.decided:
	case <-ctx.Done():
	}
}

// peerDial is an attempt of some node to connect as a peer. Its handshake need not have succeeded:
// a node that has lost its CA together with its disk makes a new one, which its peers refuse.
type peerDial struct {
	from string
	at   time.Time
}

func (h *Host) notePeerDial(from net.Addr) {
	if h.isUndecided() {
		h.founding.lastPeerDial.Store(&peerDial{from: from.String(), at: time.Now()})
	}
}

// listensForEarlierCluster reports whether a node that has bootstrapped alone must go on waiting.
func (h *Host) listensForEarlierCluster() bool {
	if !h.alone() {
		return false
	}
	return time.Since(h.engineStartedAt) < h.cfg.FoundingWait || h.whyNotFounded() != ""
}

// whyNotFounded says what keeps an undecided node from founding its cluster, apart from founders
// that it has yet to meet. It returns "" if nothing does.
func (h *Host) whyNotFounded() string {
	if h.isUndecided() && !h.founding.lostDisk.Load() && h.dir.WasMemberElsewhere() {
		return h.dir.SecondFounding().Error()
	}
	dial := h.founding.lastPeerDial.Load()
	if dial == nil || time.Since(dial.at) >= h.cfg.FoundingWait || !h.alone() || !h.isUndecided() {
		return ""
	}
	return fmt.Sprintf("a node at %s is connecting to it as a member of an existing cluster: "+
		"give this node its data directory and CA back, or join that cluster; to found a new one, stop that node",
		dial.from)
}

// awaitFounding holds a request back while a node that has bootstrapped alone is undecided. A
// program may use such a node right after Open, and the wait is normally short. At a node with
// other founders the request goes on, and finds no leader.
func (g *Group) awaitFounding(ctx context.Context) error {
	h := g.host
	if !h.isUndecided() || !h.alone() {
		return nil
	}

	// The limit ends a request without a deadline, if an earlier cluster keeps dialling.
	limit := time.NewTimer(max(h.cfg.FoundingWait, 0) + 2*h.cfg.ElectionTimeout)
	defer limit.Stop()
	select {
	case <-h.founding.decided:
		return nil
	case <-h.ctx.Done():
		return &Error{Code: wire.CodeStopped, Group: g.id}
	case <-h.Failed():
	case <-limit.C:
	case <-ctx.Done():
	}
	return g.undecidedError(ctx)
}

// refuseIfUndecided is awaitFounding for a read that needs no leader.
func (g *Group) refuseIfUndecided(ctx context.Context) error {
	if err := g.awaitFounding(ctx); err != nil || !g.host.isUndecided() {
		return err
	}
	return g.undecidedError(ctx)
}

func (g *Group) undecidedError(ctx context.Context) error {
	return &Error{
		Code:   wire.CodeNoLeader,
		Group:  g.id,
		Detail: "this node has yet to learn whether its cluster is a new one",
		Cause:  context.Cause(ctx),
	}
}
