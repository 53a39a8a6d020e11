package multiraft

import (
	"slices"

	"flotilla/raft/wire"
)

// A command that a follower forwards is applied there a round trip before the leader's reply can
// arrive, if the leader offers its disk (raft/offer.go). The origin then answers its caller from
// its own Apply, through the claim that it keeps anyway (claim.go).
//
// The origin answers early only for an entry that was offered. So the leader alone decides whether
// a write may be acknowledged before its own machine has applied it.

// offerIfAwaited has the leader offer the entry that it has just made of props, if another replica
// waits for one of them. A write at the leader gains nothing from an offer, and causes none.
//
// Group 0 makes no offers. Its leader checks each administrative command against its own catalog,
// which therefore must have all that were acknowledged.
func (w *worker) offerIfAwaited(g *group, props []*proposal) {
	if g.id != wire.MetadataGroup && slices.ContainsFunc(props, (*proposal).isClaimed) && w.e.mayOffer() {
		g.core.Offer()
	}
}

// isClaimed reports whether the origin of p looks for it among the commands that it applies.
func (p *proposal) isClaimed() bool { return p.isTagged() && !isRemoteID(p.tag.id) }

func (e *Engine) mayOffer() bool { return e.cfg.MayOffer != nil && e.cfg.MayOffer() }

// earlyAnswer returns a channel that gets a signal when r, which is being forwarded, need not wait
// for the reply any longer. The channel may be nil.
func (r *request) earlyAnswer() <-chan struct{} {
	if r.stage != attempting || r.claim == nil {
		return nil
	}
	return r.claim.answered
}

// handleEarlyAnswer ends r with the result from this node's machine, after that signal.
func (r *request) handleEarlyAnswer() {
	r.e.stats.earlyAnswers.Add(1)
	r.handleReply(r.claim.result, nil)
}
