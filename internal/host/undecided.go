package host

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"time"

	"flotilla/catalog"
	"flotilla/internal/host/replica/owner"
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
// it knows that it has been a member of one (wasMemberElsewhere).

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

// whyNotFounded says what keeps an undecided node from founding its cluster, apart from founders
// that it has yet to meet. It returns "" if nothing does.
func (h *Host) whyNotFounded() string {
	if h.isUndecided() && !h.lostDisk.Load() && h.wasMemberElsewhere() {
		return h.secondFounding().Error()
	}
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

// A member must not found a second cluster when it starts without its data directory (ADR 0066).
// Its credentials often outlast the volume, so it notes beside them that it is a member. With
// another directory it may then join, but it stays undecided until it has.
//
// Credentials that are read-only, rebuilt or given as Config.TLS have no such note. The second
// cluster is then found only when it meets the first (refounded.go).

// membership returns the node's note, and whether it has a place for one.
func (h *Host) membership() (_ owner.Membership, hasPlace bool) {
	return owner.MembershipIn(cmp.Or(h.cfg.CADir, h.tlsDir()), h.cfg.NodeID), h.cfg.TLS == nil
}

// noteMembership writes the note. It is called before the node takes part in its cluster.
func (h *Host) noteMembership() {
	note, hasPlace := h.membership()
	if !hasPlace {
		return
	}
	// Only settings that could found a cluster need the note.
	if err := note.Store(h.identity); err != nil && (h.cfg.Bootstrap || len(h.cfg.InitialCluster) > 0) {
		h.log.Info("this node cannot note beside its certificate that it is a member", "error", err,
			"next", "give it --join in place of its initial cluster, so that it founds no second one without its volume")
	}
}

// wasMemberElsewhere reports whether the node has been a member with another data directory.
func (h *Host) wasMemberElsewhere() bool {
	note, hasPlace := h.membership()
	return hasPlace && note.IsOfAnother(h.identity)
}

// secondFounding is the refusal of a node for which wasMemberElsewhere holds.
func (h *Host) secondFounding() error {
	note, _ := h.membership()
	return &catalog.UnsafeError{
		What: fmt.Sprintf("node %d has been a member of a cluster, and would found a second, empty one", h.cfg.NodeID),
		Next: fmt.Sprintf("mount its volume at %s, or correct that path; if its disk is lost, let it reach the other "+
			"members with --join, or restore the cluster; to found a new cluster on purpose, remove %s", h.cfg.Dir, note),
	}
}

// refuseLoneSecondFounding refuses a first start that could only wait for ever, because the node
// must not found a cluster, and knows no other node that could admit it.
func (h *Host) refuseLoneSecondFounding() error {
	if len(h.cfg.Join) == 0 && len(h.cfg.InitialCluster) <= 1 && h.wasMemberElsewhere() {
		return h.secondFounding()
	}
	return nil
}
