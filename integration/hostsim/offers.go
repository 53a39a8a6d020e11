package hostsim

import (
	"math/rand/v2"
	"slices"
	"time"

	"flotilla/raft/wire"
)

// Offers is the part of a Plan that lets followers commit by themselves (raft/offer.go). The node
// at which a write began may then answer it before the leader knows that it is committed.
type Offers struct {
	// Offering says that leaders make offers from the time OffersFrom on. That moment stands for
	// the finalizing of an upgrade.
	Offering   bool
	OffersFrom time.Duration
	// Chases is the rate of acknowledged writes that their client reads at once at another node.
	Chases int
}

// drawOffers fills p.Offers with random values. It has its own random source, so that a change here
// does not alter the rest of a seed's plan.
func (p *Plan) drawOffers() {
	r := rand.New(rand.NewPCG(p.Seed, 0x6a09e667f3bcc909))
	p.Offering = chance(r, 900)
	if chance(r, 200) {
		p.OffersFrom = between(r, 0, p.Length)
	}
	p.Chases = pick(r, 50, 200, 500)
}

// mayOffer is the engines' Config.MayOffer.
func (s *Sim) mayOffer() bool { return s.plan.Offering && s.now >= s.plan.OffersFrom }

// isAnsweredEarly reports whether h, which is answering p, does so from its own machine while it
// still waits for the leader's reply.
func (h *host) isAnsweredEarly(p *proposal) bool {
	return h.applying && p.forward != nil && p.forward.done != nil
}

// drawChaser decides whether a write to g that h has just answered is read at another member. It
// returns that member, or nil. Such a read is linearizable, and may reach the leader before the
// follower's acknowledgement does.
func (s *Sim) drawChaser(h *host, g wire.GroupID) *host {
	others := without(slices.Clone(s.memberships[g].Members()), h.id)
	if len(others) == 0 || !chance(s.rng, s.rate(s.plan.Chases)) {
		return nil
	}
	return s.hosts[pick(s.rng, others...)-1]
}

// chaseWrite may have the client of kv whose write t has succeeded read its key at another node. It
// reports whether it has.
func (s *Sim) chaseWrite(t *try) bool {
	c := t.c
	other := s.drawChaser(t.h, c.group)
	if other == nil {
		return false
	}
	s.stats.Chased++
	s.operations++
	c.op = &operation{id: s.operations, kind: opRead, key: t.op.key, session: c.session}
	c.home = other.id
	s.nextTry(c)
	return true
}

// chaseKeyspaceWrite may read the keyspace at another node than h, which has just answered a
// command. It calls finish in any case.
func (s *Sim) chaseKeyspaceWrite(h *host, finish func(error)) {
	other := s.drawChaser(h, keyspaceGroup)
	if other == nil || !other.servesKeyspace() {
		finish(nil)
		return
	}
	s.stats.Chased++
	s.readKeyspace(other, finish)
}
