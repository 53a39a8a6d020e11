package flotilla

import (
	"context"
	"fmt"
	"net"
	"time"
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
// Config.FoundingWait, since only a member of an earlier cluster would.

// The members of a cluster notice a dead node within an election timeout, and dial it within
// redialDelay more. The default of Config.FoundingWait is the sum, but at most maxFoundingWait.
const (
	redialDelay     = 1500 * time.Millisecond
	maxFoundingWait = 10 * time.Second
)

// defaultFoundingWait returns the default of c.FoundingWait. c has its other defaults.
func (c *Config) defaultFoundingWait() time.Duration {
	_, port, _ := net.SplitHostPort(c.Listen)
	if port == "0" && c.Conn == nil {
		return -1 // no earlier cluster knows a port that has yet to be chosen
	}
	return min(c.ElectionTimeout+redialDelay, maxFoundingWait)
}

// isUndecided reports whether the node has yet to learn whether its cluster is a new one.
func (h *Host) isUndecided() bool {
	select {
	case <-h.decided:
		return false
	default:
		return true
	}
}

// awaitDecision waits until the node is not undecided any more, or ctx ends.
func (h *Host) awaitDecision(ctx context.Context) {
	select {
	case <-h.decided:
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
		h.lastPeerDial.Store(&peerDial{from: from.String(), at: time.Now()})
	}
}

// listensForEarlierCluster reports whether a node that has bootstrapped alone must go on waiting.
func (h *Host) listensForEarlierCluster() bool {
	if !h.alone() {
		return false
	}
	return time.Since(h.engineStartedAt) < h.cfg.FoundingWait || h.whyNotFounded() != ""
}

// whyNotFounded says who keeps a node that has bootstrapped alone from founding its cluster. It
// returns "" if nobody does.
func (h *Host) whyNotFounded() string {
	dial := h.lastPeerDial.Load()
	if dial == nil || time.Since(dial.at) >= h.cfg.FoundingWait || !h.alone() || !h.isUndecided() {
		return ""
	}
	return fmt.Sprintf("a node at %s dials it as a member of an existing cluster: "+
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
	case <-h.decided:
		return nil
	case <-h.ctx.Done():
		return &Error{Code: CodeStopped, Group: g.id}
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
		Code:   CodeNoLeader,
		Group:  g.id,
		Detail: "this node has yet to learn whether its cluster is a new one",
		Cause:  context.Cause(ctx),
	}
}
