package hostsim

import (
	"fmt"
	"slices"
	"time"

	"flotilla/internal/host/starts"
	"flotilla/raft/wire"
)

// This file simulates a node whose disk is reverted to an older copy, as when a virtual machine's
// image is restored. It does so in three steps: an image is taken (takeImage), the node runs until
// every peer has seen it get further than the image, and the image is put back
// (revertOnceDetectable). Meanwhile s.loss.image holds the image. Afterwards s.loss.victim is
// the node.
//
// The product must detect the reverted disk at the node's next connection, by means of a
// starts.Record (h.starts). In that record a node notes how far its own directory has come, and how
// far it has seen each peer's come. "How far" is a wire.Start: the number of process starts
// (Incarnation), and the number of durable writes of the log (Commits). If a peer has seen a node
// get further than the node's own record goes, the node is reverted.
//
// The simulator knows which directory is reverted (h.reverted). It fails the run if the product
// misses that directory, or accuses another.

// obsolete reports whether h runs from a directory that was replaced or reverted.
func (h *host) obsolete() bool { return h.onStaleDir || h.reverted }

// reverting reports whether an image is about to be put back, or a node runs from one. No node may
// join meanwhile, because a new node has no record by which to detect the revert.
func (s *Sim) reverting() bool {
	return s.loss.image != nil || (s.loss.victim != nil && s.loss.victim.reverted)
}

// savedStarts returns the record of starts that is saved on d, or an empty one.
func (s *Sim) savedStarts(d *disk) starts.Record {
	if d.starts == nil {
		return starts.Record{}
	}
	r, err := starts.Decode(d.starts)
	s.failIf("starts", err)
	return r
}

// openStarts loads the record of h, which is starting, adds this start to it, and saves it.
func (s *Sim) openStarts(h *host) {
	h.starts = s.savedStarts(h.disk)
	h.starts.Begin(wire.Start{
		Generation:  h.catalog.Identity.Generation,
		Incarnation: h.catalog.Incarnation,
		Boot:        uint64(h.incarnation),
		Commits:     h.disk.commits,
	})
	h.disk.starts = h.starts.Encode()
}

// ownStart returns how far h has come. It first updates the count of commits in h's record
// (Reached).
func (h *host) ownStart() wire.Start {
	h.starts.Reached(h.disk.commits)
	return h.starts.Own()
}

// handshake is the check with which a connection on the link l begins. Each of the two hosts
// compares its own record with the point at which its peer last saw it. Then each notes where its
// peer is now. handshake reports whether the connection may open. It may not if a host finds itself
// reverted, and that host rejoins.
func (s *Sim) handshake(l *link) bool {
	ends := [...]*host{l.a, l.b}
	for _, h := range ends {
		peer := l.other(h)
		h.starts.Reached(h.disk.commits)
		switch err := h.starts.Check(peer.id, peer.starts.Seen(h.id)); {
		case err != nil && h.reverted:
			s.traceAndHash("node %d rejoins: %v", h.id, err)
			s.rejoin(h)
			return false
		case err != nil:
			s.failIf("starts", fmt.Errorf("node %d has an up-to-date directory: %w", h.id, err))
		case h.reverted:
			s.failIf("starts", fmt.Errorf("node %d went back in time, and node %d accepts it", h.id, peer.id))
		}
	}

	for _, h := range ends {
		// Note reports whether the peer is a new process. Only then is the record saved
		// immediately.
		if peer := l.other(h); h.starts.Note(peer.id, peer.ownStart()) {
			h.disk.starts = h.starts.Encode()
		}
	}
	return true
}

// takeImage restarts h and keeps a copy of its directory, as of just before or just after the
// start. A copy from after the start is harder to detect, because it differs from the running node
// only in its count of commits. takeImage does nothing and reports false if the run has a disk that
// only pretends to sync.
func (s *Sim) takeImage(h *host) bool {
	if h.fakesSyncs() {
		return false
	}
	s.traceAndHash("an image is taken of the disk of node %d", h.id)
	s.crash(h)
	// Each call of disk.crash returns an independent copy of the disk, as a crash leaves it: one
	// for the node, and one for the image.
	was := h.disk
	h.disk = was.crash()
	image := &directory{
		disk:            was.crash(),
		snapDisk:        h.snapDisk.Image(),
		catalog:         h.catalog,
		persisted:       slices.Clone(h.persisted),
		catalogCommands: h.catalogCommands,
		shutOut:         h.shutOut,
	}
	s.start(h)
	// In half of the cases, make the image look as if it was taken just after this start.
	if chance(s.rng, 500) {
		image.catalog.Incarnation = h.catalog.Incarnation
		image.disk.starts = h.disk.starts
	}
	s.loss.image = image
	s.loss.until = s.now + lossWaitTimeout
	return true
}

// revertOnceDetectable puts the image of h back, if every other node has saved a start or commit
// count of h that the image lacks. Otherwise it does nothing, and is called again later. It gives
// the image up once the run has begun to heal, or the wait has timed out.
func (s *Sim) revertOnceDetectable(h *host) {
	image := s.loss.image
	if s.heal.begun || s.now > s.loss.until {
		s.loss.image = nil
		return
	}

	if !s.peersWouldDetect(h, image) {
		return
	}
	// A revert amounts to the loss of the disk, so wait until every group would survive that loss.
	// Also wait while h is announcing the end of an import, because the imported group would have
	// its only replica on h.
	if !s.lossIsSurvivable() || s.announcing(h) {
		return
	}

	s.traceAndHash("the disk of node %d goes back in time", h.id)
	s.crash(h)
	for g := range s.plan.groups() {
		s.checks.recreations.Lost(h.id, g)
	}
	s.loss.image, h.reverted = nil, true
	s.startFrom(h, image)
}

// peersWouldDetect reports whether every other member has saved that it has seen h's directory get
// further than image. It lets each running member that it asks save its record first.
func (s *Sim) peersWouldDetect(h *host, image *directory) bool {
	for _, peer := range s.remainingMembers() {
		if peer.up {
			peer.disk.starts = peer.starts.Encode() // a real node saves its record every second
		}
		saved := s.savedStarts(peer.disk)
		if peer == h {
			continue
		}
		seen := saved.Seen(h.id)
		sameDirectory := seen.Generation == h.catalog.Identity.Generation
		further := seen.Incarnation > image.catalog.Incarnation || seen.Commits > image.disk.commits
		if !sameDirectory || !further {
			return false
		}
	}
	return true
}

// rejoin wipes the directory of h, which has found out that it is reverted. The node then joins
// again, as if it had lost its disk.
func (s *Sim) rejoin(h *host) {
	s.stats.Reverted++
	s.crash(h)
	h.reverted, h.staleDir = false, nil
	s.wipeAndJoin(h, between(s.rng, time.Millisecond, s.plan.DownMax))
}
