package quictransport

import (
	"fmt"
	"math"

	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// peerRequirements says with which data directory a peer may come.
type peerRequirements struct {
	upgraded        bool  // the peer must have Profile.Upgraded
	level           uint8 // and at least this Profile.Level
	registered, own wire.Generation
	applied         wire.Index
}

// requirementsFor asks the catalog about a peer. It reads the index last: if the catalog changes in
// between, the check gets stricter.
func (t *Transport) requirementsFor(peer wire.NodeID) peerRequirements {
	e := peerRequirements{own: t.cfg.Generation, applied: math.MaxUint64}
	if t.cfg.Generations != nil {
		e.registered = t.cfg.Generations(peer)
	}
	e.upgraded = t.cfg.Upgraded != nil && t.cfg.Upgraded()
	if t.cfg.Level != nil {
		e.level = t.cfg.Level()
	}
	if t.cfg.Registration != nil {
		e.applied = t.cfg.Registration(peer).Applied
	}
	return e
}

// refuse returns why the sender of p is not accepted, or nil.
func (e peerRequirements) refuse(p *framing.Preface) *CloseError {
	if p.Profile.Level < e.level {
		return &CloseError{Reason: ReasonVersion, Text: fmt.Sprintf(
			"the cluster is at upgrade level %d, which this version does not know: upgrade the program of node %d",
			e.level,
			p.Node,
		)}
	}
	if e.upgraded && !p.Profile.Upgraded {
		return &CloseError{Reason: ReasonVersion, Text: fmt.Sprintf(
			"the cluster uses what flotilla 0.2 and older do not know: upgrade the program of node %d", p.Node)}
	}
	if e.registered == 0 || e.registered == p.Generation || p.Registration.Overrules(e.applied, e.own) {
		return nil
	}

	return &CloseError{Reason: ReasonGeneration, Text: fmt.Sprintf(
		"node %d came with data generation %d, %d is registered: its directory was replaced",
		p.Node,
		p.Generation,
		e.registered,
	)}
}
