package detour

import (
	"cmp"
	"slices"

	"flotilla/raft/wire"
)

// These are in ticks.
const (
	// holdTime is how long a detour is still reported after it was last needed, because the path
	// may break again. If it has done so within flapTime, the report is held for that long.
	holdTime = 30
	flapTime = 100
)

// Detour is a path that a third node bridges.
type Detour struct {
	Peer wire.NodeID
	// Via is the third node. It is NoNode in the result of Tick for a detour that has ended.
	Via wire.NodeID
}

// report is what operators are told of one path. A reported third node must not be stopped.
type report struct {
	// via is the third node that is reported, or NoNode.
	via wire.NodeID
	// third has carried the detour at neededAt, which is when that was last needed. soundAt is when
	// the path was last sound.
	third             *path
	neededAt, soundAt tick
	// isFlapping says that the last detour has begun within flapTime of the one before.
	isFlapping bool
	// wasBridged says that the path has not been sound since a detour was reported. It outlasts
	// the connection, because a restart of the peer mends no path.
	wasBridged bool
}

// needsDetour reports whether a detour works, and does clearly better than the direct path. Probes
// are not enough to tell, because a firewall may pass them and stop QUIC.
func (p *path) needsDetour(now tick) bool {
	return p.hop != nil && p.hasDetour(now) && (p.ways.isBetter || p.isDeaf(now))
}

// updateReport runs at each tick. It reports whether the third node of p.report has changed. The
// caller holds mu.
func (r *Router) updateReport(p *path) (hasChanged bool) {
	report := &p.report
	switch {
	case p.needsDetour(r.now) && p.hasHadDetourFor(quiet, r.now):
		if report.soundAt > report.neededAt {
			report.isFlapping = r.now-report.neededAt <= flapTime
		}
		report.third, report.neededAt = p.via, r.now
	case p.isSound() && !r.isOff:
		report.soundAt = r.now
	}

	before := report.via
	report.via = wire.NoNode
	if p.hop != nil && !r.isOff && report.isHeld(r.now) {
		report.via = report.third.peer
	}

	report.wasBridged = report.via != wire.NoNode || (report.wasBridged && !p.isSound())
	return report.via != before
}

// isHeld reports whether a detour was needed so lately that it still counts.
func (r *report) isHeld(now tick) bool {
	if r.isFlapping && r.third.hop != nil {
		return now-r.neededAt < flapTime
	}
	return now-r.neededAt < holdTime
}

// Detours returns the detours that are needed or have been lately, sorted by peer.
func (r *Router) Detours() (all []Detour) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.paths {
		switch {
		case p.hop == nil:
		case p.needsDetour(r.now):
			all = append(all, Detour{p.peer, p.via.peer})
		case p.report.via != wire.NoNode:
			all = append(all, Detour{p.peer, p.report.via})
		}
	}
	slices.SortFunc(all, func(a, b Detour) int { return cmp.Compare(a.Peer, b.Peer) })
	return all
}
