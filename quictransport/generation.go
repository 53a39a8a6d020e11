package quictransport

import (
	"fmt"
	"math"

	"flotilla/internal/format/level"
	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// peerRequirements says which program version and which data directory a peer must have to be
// accepted.
//
// A generation identifies a data directory. The catalog registers one generation for each node, so
// that a process which still runs from a replaced directory is refused. The transport reads the
// catalog through functions in its Config (requirementsFor). It then compares the result with what
// the peer says about itself (refuse). The peer's Profile describes its program, and its
// Registration what its own catalog says.
type peerRequirements struct {
	level      uint8           // the upgrade level that the peer's program must know
	machine    uint32          // likewise, the version of its state machines
	registered wire.Generation // the peer's generation in this node's catalog; 0 if unknown
	own        wire.Generation // this node's generation
	applied    wire.Index      // how far this node's catalog has applied its log
	founded    wire.Founding   // the founding mark in this node's catalog
}

// requirementsFor asks the catalog about a peer. It reads the applied index last. If the catalog
// changes between the reads, the index is then too high rather than too low. That makes it harder
// for the peer's catalog to count as newer, so the check in refuse can only become stricter.
func (t *Transport) requirementsFor(peer wire.NodeID) peerRequirements {
	// Without Config.Registration, applied stays at the maximum, so no peer's catalog counts
	// as newer.
	req := peerRequirements{own: t.cfg.Generation, applied: math.MaxUint64}
	if t.cfg.Generations != nil {
		req.registered = t.cfg.Generations(peer)
	}
	if t.cfg.Level != nil {
		req.level = t.cfg.Level()
	}
	if t.cfg.Machine != nil {
		req.machine = t.cfg.Machine()
	}
	if t.cfg.Registration != nil {
		own := t.cfg.Registration(peer)
		req.applied, req.founded = own.Applied, own.Founded
	}
	return req
}

// refuse returns why the sender of p is not accepted, or nil. p is the preface, the first message
// on a stream, in which the peer describes itself.
//
// A peer with another generation than the registered one is normally refused. But this node's
// catalog may have missed the replacement of the peer's directory. So the peer is accepted if its
// catalog is newer, and also has the right generation for this node (Overrules). For example, this
// node has applied group 0's log up to index 90, and the peer's new directory was registered at 95.
// The peer reports that it has applied 100, and is accepted.
func (req peerRequirements) refuse(p *framing.Preface) *CloseError {
	if p.Profile.Level < min(req.level, uint8(level.MinServing)) {
		return &CloseError{Reason: ReasonVersion, Text: fmt.Sprintf(
			"node %d is older than flotilla %s, and cannot run beside %s: stop all nodes, and start the new version on each",
			p.Node,
			level.MinServing.Release(),
			level.Top.Release(),
		)}
	}
	if p.Profile.Level < req.level {
		return &CloseError{Reason: ReasonVersion, Text: fmt.Sprintf(
			"the cluster is at upgrade level %d, which this version does not know: upgrade the program of node %d",
			req.level,
			p.Node,
		)}
	}
	if p.Profile.Machine < req.machine {
		return &CloseError{Reason: ReasonOutdated, Text: fmt.Sprintf(
			"the cluster is at machine version %d, and the program of node %d knows %d",
			req.machine,
			p.Node,
			p.Profile.Machine,
		)}
	}
	// Accept the peer if no generation is registered for it, if it has the registered one, or if
	// its newer catalog overrules this node's.
	if req.registered == 0 || req.registered == p.Generation || p.Registration.Overrules(req.applied, req.own) {
		return nil
	}

	// The directory of another founding was never replaced, so its node must not give it up.
	const foundedTwice = "the cluster was founded twice, and node %d has a data directory of the %s one"
	switch theirs := p.Registration.Founded; {
	case theirs.Before(req.founded):
		return &CloseError{Reason: ReasonFoundedEarlier, Text: fmt.Sprintf(foundedTwice, p.Node, "first")}
	case req.founded.Before(theirs):
		return &CloseError{Reason: ReasonFoundedLater, Text: fmt.Sprintf(foundedTwice, p.Node, "second")}
	}
	return &CloseError{Reason: ReasonGeneration, Text: fmt.Sprintf(
		"node %d came with data generation %d, %d is registered: its directory was replaced; "+
			"if it still has the one from which it last served, start it on that",
		p.Node,
		p.Generation,
		req.registered,
	)}
}
