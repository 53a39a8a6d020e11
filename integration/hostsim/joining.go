package hostsim

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/integration/hostsim/snapdisk"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/steward"
	"flotilla/raft/logstore/logstoretest"
	"flotilla/raft/wire"
)

// This file simulates nodes that join and leave. s is the simulation, and a host, h, is one node in
// it. A node joins in these steps:
//
//  1. wipeAndJoin gives it an empty data directory, with a new generation as that directory's id.
//     The node is either new, or has lost its disk.
//  2. join asks random members to propose its admission to group 0, until one succeeds.
//  3. finishJoin gives it a copy of that member's catalog, and starts it.
//
// A lost directory may be kept as h.staleDir. The node later runs from it for a while
// (h.onStaleDir), to check that the cluster rejects the old generation.
//
// h.incarnation rises whenever the node's process or directory changes. h.afterInAnyIncarnation
// schedules a function in simulated time, and runs it even if the incarnation has changed by then.
// s.checks has the checkers, which are told of events and return an error for a violation. s.failIf
// records such an error under the given name, and reports whether there was one.

// stage says whether a simulated node is a member of the cluster, is waiting to join, or has left.
type stage uint8

const (
	stageMember stage = iota
	// stageOutside means that the node has an empty data directory, and asks members to admit it.
	stageOutside
	// stageGone means that the node was removed, and is switched off.
	stageGone
)

// groupState says whether a group exists, according to the commands of group 0 that have been
// applied.
type groupState uint8

const (
	groupNotCreated groupState = iota
	groupImporting             // its id is reserved for an import
	groupLive
	groupDeleted
)

// addNode adds a new node, unless all node ids are used up or the cluster has eight members. It
// also adds none while a node is being reverted to an old image of its disk, because a new node has
// never seen that node's newer state, and could not detect the reversion.
func (s *Sim) addNode() {
	if len(s.hosts) == maxNodes-1 || len(s.remainingMembers()) > 7 || s.reverting() {
		return
	}
	h := &host{s: s, id: wire.NodeID(len(s.hosts) + 1), tick: s.plan.Heartbeat}
	s.addHost(h)
	s.stats.Joined++
	s.wipeAndJoin(h, between(s.rng, 0, 5*time.Second))
}

// wipeAndJoin gives a node a new and empty data directory. The node begins to join after the
// given delay.
func (s *Sim) wipeAndJoin(h *host, after time.Duration) {
	s.newDirs++
	h.disk = newDisk(h, logstoretest.NewMemory())
	h.snapDisk = snapdisk.New()
	h.catalogCommands = 0
	h.pausedUntil = 0
	h.catalog = catalog.View{Identity: catalog.Identity{
		ClusterID:   wire.ClusterID{1},
		ClusterName: "simulated",
		NodeID:      h.id,
		Generation:  wire.Generation(1000*s.newDirs) + wire.Generation(h.id),
	}}
	h.stage = stageOutside
	h.persisted = make([]persistedState, s.plan.groups())
	h.incarnation++
	s.reportDiskState(h)
	s.traceAndHash("node %d has an empty data directory, generation %d", h.id, h.catalog.Identity.Generation)
	h.afterInAnyIncarnation(after, func() { s.join(h) })
}

// accepts reports whether h accepts a connection from node n, whose data directory has the given
// generation. It imitates the check in quictransport. The generation must be the one in h's
// catalog, unless the catalog has none yet.
//
// But h's catalog may be too old to know that n has a new directory. So n also sends registration,
// which is what n's catalog says about h, and how far that catalog has got. If it shows that n's
// catalog is newer than h's, then h accepts another generation too (see
// wire.Registration.Overrules).
func (h *host) accepts(n wire.NodeID, generation wire.Generation, registration wire.Registration) bool {
	known, _ := h.catalog.Topology.Find(n)
	if known.State == catalog.NodeRemoved || h.isCutOffFrom(n) {
		return false
	}
	return known.Generation == 0 ||
		known.Generation == generation ||
		registration.Overrules(h.catalog.Applied, h.catalog.Identity.Generation)
}

// checkSender checks that h may accept the sender of frame f, whose messages are about to reach
// h's engine.
func (s *Sim) checkSender(h *host, f *frame) {
	known, _ := h.catalog.Topology.Find(f.from.id)
	s.failIf("identities", s.checks.identities.Reached(
		h.id, f.from.id, f.generation, known.Generation, known.State == catalog.NodeRemoved,
	))
}

// checkSent checks that h sends no message for a group whose replica it has deleted. A message that
// refuses the group is allowed. So is any message while h runs from an outdated directory
// (obsolete), which may not know of the deletion.
func (s *Sim) checkSent(h *host, m *wire.Message) error {
	if m.Type == wire.MsgGroupRefused || h.obsolete() {
		return nil
	}
	return s.checks.tombstones.Served(h.id, m.Group)
}

// remainingMembers returns the members that were not removed.
func (s *Sim) remainingMembers() []*host {
	return slices.DeleteFunc(slices.Clone(s.hosts), func(h *host) bool {
		return h.stage != stageMember
	})
}

// newestCatalog returns the most advanced catalog, even if its node is down.
func (s *Sim) newestCatalog() *catalog.View {
	return &slices.MaxFunc(s.survivors(), func(a, b *host) int {
		return cmp.Compare(a.catalog.Applied, b.catalog.Applied)
	}).catalog
}

// randomReadyMember picks a random node, and returns it if it can take an administrative request.
// Otherwise it returns nil. The node must be running and ready, and its catalog must not be known
// to be outdated (Administrable).
func (s *Sim) randomReadyMember() *host {
	m := pick(s.rng, s.hosts...)
	if !m.up || m.paused() || m.stopping || !m.ready || m.fence.Administrable() != nil {
		return nil
	}
	return m
}

// join makes one attempt to have h admitted through a random member, and schedules the next
// attempt.
func (s *Sim) join(h *host) {
	if h.stage != stageOutside {
		return
	}
	h.afterInAnyIncarnation(between(s.rng, 20*time.Millisecond, time.Second), func() { s.join(h) })
	member := s.randomReadyMember()
	// The link to the member must not be cut in either direction.
	if member == nil || member == h || s.link(member.id, h.id).cut != [2]bool{} {
		return
	}

	own := h.catalog.Identity.Generation
	addr := fmt.Sprintf("node%d", h.id)
	admission, err := steward.Admission(&member.catalog, h.id, own, addr, catalog.MarkVersion(""))
	if s.failIf("catalog", err) {
		return
	}

	s.traceAndHash("node %d asks node %d to admit generation %d, old %d", h.id, member.id, own, admission.Old)
	incarnation := h.incarnation
	s.propose(member, admission, func(r catalog.Result, err error) {
		// If the incarnation has changed, this reply is outdated, as when another attempt has
		// succeeded.
		if err != nil || h.incarnation != incarnation {
			return
		}
		switch admitted, err := steward.Admitted(h.id, r.Outcome); {
		case wire.CodeOf(err) == wire.CodeUnsafe:
			s.traceAndHash("node %d was removed and does not join", h.id)
			s.switchOff(h)
		case admitted:
			s.finishJoin(h, member)
		default:
			s.failIf("catalog", err)
		}
	})
}

// base implements steward.Config.Base. It returns the last entry of group 0's log that the catalog
// view includes, with the group's members at that entry. A joining node's log begins there.
func (h *host) base(view *catalog.View) (steward.Base, error) {
	st := h.status(wire.MetadataGroup)
	if st.Members.Index > view.Applied || st.Members.Joint() {
		return steward.Base{}, errors.New("the members of group 0 are changing")
	}
	term, err := h.disk.Term(wire.MetadataGroup, view.Applied)
	return steward.Base{Index: view.Applied, Term: term, Members: st.Members}, err
}

// finishJoin starts h, which has been admitted, with the catalog of member. If member cannot
// provide that yet, finishJoin does nothing, and the next attempt of join asks again.
func (s *Sim) finishJoin(h, member *host) {
	own := h.catalog.Identity.Generation
	// Welcome encodes the member's reply to an admitted node, and ReadWelcome decodes it as that
	// node would.
	start, err := steward.ReadWelcome(steward.Welcome(&member.catalog, h.id, own, member.base), h.id, own)
	if err != nil {
		return
	}

	// The new node starts with a copy of the member's catalog, and with a log of group 0 that
	// begins where that catalog ends. Born marks the catalog as bootstrapped.
	shared, base := *start.View, start.Base
	shared.Born, shared.Identity = true, start.Identity
	if s.failIf("disk", bootstrap.CreateBase(h.disk, base.Index, base.Term, base.Members)) {
		return
	}
	// Some runs sabotage the disk, so that it acknowledges writes that a crash then loses.
	if h.fakesSyncs() {
		h.disk.HoldSyncs()
	}

	// Tell the checker that h has created a replica of group 0.
	s.failIf("recreations", s.checks.recreations.Made(h.id, wire.MetadataGroup))
	h.catalog = shared
	h.catalogCommands = member.catalogCommands
	h.stage = stageMember
	s.traceAndHash("node %d is admitted by node %d, at %d of term %d", h.id, member.id, base.Index, base.Term)
	s.start(h)
	// If the directory that the node has lost was kept, let it come back for a while later on.
	if h.staleDir != nil {
		h.afterInAnyIncarnation(between(s.rng, 0, 20*time.Second), func() {
			s.startFromStaleDir(h)
		})
	}
}

// learnTopology reacts to a change of the list of nodes in h's catalog. A node that finds itself
// removed switches off. A node that runs from its stale directory, and finds another generation
// registered, goes back to its new directory. Otherwise, if stewards place the replicas in this run
// (Managed), h's steward looks at the change immediately.
func (s *Sim) learnTopology(h *host) {
	self, _ := h.catalog.Topology.Find(h.id)
	s.later(h, func() {
		// The new list may change which nodes h accepts, so have its simulated connections checked
		// again.
		s.reviewLinks(h)
		switch {
		case self.State == catalog.NodeRemoved:
			s.switchOff(h)
		case h.onStaleDir && self.Generation != h.catalog.Identity.Generation:
			s.returnToNewDir(h)
		case s.plan.Managed:
			s.pollNow(h)
		}
	})
}

// recordMetadataCommand updates the simulation's own records after a command of group 0. It is
// called when the first node applies the command. Commands whose outcome is not Done are ignored.
//
// An import creates a group from a snapshot from outside the cluster. It is cancelled if its node
// is removed, or is admitted again with a new disk (endImports).
func (s *Sim) recordMetadataCommand(data []byte, result []byte) {
	change, err := catalog.ParseChange(data)
	r, malformed := catalog.ParseResult(result)
	if s.failIf("catalog", err) || s.failIf("catalog", malformed) || r.Outcome != catalog.Done {
		return
	}

	switch c := change.(type) {
	case catalog.AdmitNode:
		s.traceAndHash("node %d is admitted with generation %d", c.ID, c.Generation)
		s.endImports(c.ID)
	case catalog.SetNodeState:
		s.traceAndHash("node %d is %s", c.ID, c.State)
		if c.State == catalog.NodeRemoved {
			s.stats.Left++
			s.endImports(c.ID)
			s.hosts[c.ID-1].afterInAnyIncarnation(between(s.rng, 0, 30*time.Second), func() {
				s.switchOff(s.hosts[c.ID-1])
			})
		}
	case catalog.CreateGroup:
		g := wire.GroupID(r.Value)
		s.stats.Created++
		s.traceAndHash("group %d is created on %v", g, c.Voters)
		s.memberships[g] = wire.Membership{Voters: c.Voters}
		s.groupStates[g] = groupLive
		s.membershipApplied(g, &s.memberships[g])
		s.startClients(g)
		s.failIf("imports", s.checks.imports.Created(g))
	case catalog.DeleteGroup:
		s.stats.Deleted++
		s.traceAndHash("group %d is deleted", c.ID)
		s.groupStates[c.ID] = groupDeleted
		s.failIf("imports", s.checks.imports.Ended(c.ID, false))
	case catalog.BeginImport:
		// An import is identified by a token, which counts from 1. r.Value is the group id that is
		// reserved for it.
		s.importBegun(s.imports[c.Token-1], wire.GroupID(r.Value))
	case catalog.EndImport:
		// c.Made says whether the import has become a group.
		s.importEnded(s.imports[c.Token-1], c.Made)
	}
}

// switchOff permanently stops a node that was removed.
func (s *Sim) switchOff(h *host) {
	if h.stage == stageGone {
		return
	}
	s.traceAndHash("node %d is switched off for good", h.id)
	s.crash(h)
	h.stage = stageGone
	h.incarnation++
}
