package flotilla

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/internal/replica/repair"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/ticks"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

const (
	// remindInterval is how often the log repeats which groups keep a node from being ready.
	remindInterval = 30 * time.Second
	// stoppedElections is the number of election timeouts without a leader after which a replica
	// that is out of service considers its whole group stopped. The other voters have had time to
	// elect a leader by then.
	stoppedElections = 5
)

// watchReadiness closes h.ready once the node is ready, and keeps h.missingVotes and h.behind up to
// date until the node closes.
//
// A node serves once it has caught up with group 0 (see registerAndServe). Being ready takes more,
// because operators take "ready" as permission to stop the next node. So each poll looks for two
// kinds of groups, and the node is ready when it serves and there are none:
//   - Groups in which this node's vote is missing: they are a voter short because its replica is
//     lost or being rebuilt. missingVoteTracker finds them.
//   - Groups in which this node votes, but is far behind. lagTracker finds them.
//
// None of this is stored. The catalog shows which votes are missing, also after a restart.
func (h *Host) watchReadiness() {
	gate := readyGate{host: h, reminded: time.Now()}
	votes := missingVoteTracker{
		view:          &catalog.View{},
		voting:        map[GroupID]bool{},
		stoppedTicks:  stoppedElections * h.cfg.electionTicks(),
		noStateSource: h.repairer.FetchFailed,
	}
	lagging := lagTracker{
		self:            h.identity.NodeID,
		newCluster:      h.bootstrapped && !h.lostDisk.Load(),
		electionTimeout: h.cfg.ElectionTimeout,
		behindSince:     map[GroupID]time.Time{},
		leaderlessTicks: leaderlessElections * h.cfg.electionTicks(),
	}
	// The feed names the groups whose local replica has changed since the last Take.
	feed := h.engine.Follow()
	for {
		changed := feed.Take()
		missing := votes.update(h.catalog.View(), changed, h.engine.GroupStatus, gate.ready)
		h.missingVotes.Store(&missing)
		behind, noLeader := lagging.update(changed, h.engine.GroupStatus, gate.ready)
		h.behind.Store(&behind)

		gate.update(missing, behind, noLeader)
		if ticks.Sleep(h.ctx, gate.pollInterval()) != nil {
			return
		}
	}
}

// readyGate decides, from the results of each poll, when the node becomes ready.
type readyGate struct {
	host *Host
	// ready says that Host.ready has been closed.
	ready bool
	// servedTicks counts the polls in which the node has been serving but not ready. Until the node
	// is ready there is one poll per heartbeat, which is one tick.
	servedTicks int
	// reminded is when the log last named the awaited groups, or when there last were none.
	reminded time.Time
}

// update takes the results of one poll: the groups in which the node's vote is missing, those in
// which it is behind, and whether some local replica knows no leader.
func (r *readyGate) update(missing, behind []GroupID, noLeader bool) {
	h := r.host
	if !r.ready && h.Serving() {
		r.servedTicks++
	}

	// awaited are the groups that keep the node from being ready. Giving a vote back to this node
	// needs a leader of group 0, so the missing votes count only if there is such a leader.
	awaited := behind
	if !h.catalogLeaderless() {
		awaited = slices.Concat(missing, behind)
	}
	if len(awaited) > 0 {
		r.remind(awaited)
		return
	}
	// A replica that knows no leader cannot tell whether it is behind. Wait for an election
	// timeout, within which it would hear from a leader if there is one.
	if noLeader && r.servedTicks <= h.cfg.electionTicks() {
		return
	}

	r.reminded = time.Now()
	if !r.ready && h.Serving() {
		r.ready = true
		close(h.ready)
	}
}

// remind logs which groups the node waits for, at most once per remindInterval.
func (r *readyGate) remind(awaited []GroupID) {
	if time.Since(r.reminded) < remindInterval {
		return
	}
	r.reminded = time.Now()
	r.host.log.Warn("not ready: replicas on this node do not vote yet, or are behind",
		"groups", len(awaited), "first", awaited[0],
		"next",
		"keep the other nodes running; a group needs a leader to take a replica back, and this node needs disk space for it")
}

// pollInterval returns the time until the next poll. A node that is ready polls less often.
func (r *readyGate) pollInterval() time.Duration {
	if r.ready {
		return r.host.cfg.ElectionTimeout
	}
	return r.host.cfg.Heartbeat
}

// catalogLeaderless reports whether this node has known no leader of group 0 for longer than an
// ordinary election takes. SteadyTicks counts the ticks since the replica last saw the
// leader change.
func (h *Host) catalogLeaderless() bool {
	s, _ := h.engine.GroupStatus(wire.MetadataGroup)
	return s.Err == nil && s.Leader == wire.NoNode && s.SteadyTicks > stoppedElections*h.cfg.electionTicks()
}

// missingVoteTracker finds the groups that lack this node's vote. To save work, each update visits
// only the groups that have changed, and those in recheck.
type missingVoteTracker struct {
	// view is the catalog as it was at the last update.
	view   *catalog.View
	voting map[GroupID]bool // the groups in which the node votes, or is expected to
	// recheck has the groups that lacked the vote at the last update, or whose local replica was
	// out of service.
	recheck []GroupID
	// stoppedTicks is stoppedElections in ticks.
	stoppedTicks int
	// noStateSource reports whether the last try to fetch a group's state has found no peer that
	// could supply it.
	noStateSource func(GroupID) bool
}

// update returns the groups that lack this node's vote. changed are the groups whose replica has
// changed since the last call, and local returns the status of a replica on this node.
//
// Once the node is ready, a vote counts as missing only if the node has held it before. The reason
// is that when a dead node is removed, all other nodes get new replicas at the same time, and they
// must not all turn unready.
func (c *missingVoteTracker) update(
	view *catalog.View,
	changed []GroupID,
	local func(GroupID) (GroupStatus, bool),
	ready bool,
) (missing []GroupID) {
	// Visit the groups whose replica or catalog entry has changed, and those noted by the
	// last call.
	ids := slices.Concat(changed, c.recheck)
	for g := range view.ChangedSince(c.view) {
		ids = append(ids, g.ID)
		if g.Deleted {
			delete(c.voting, g.ID)
		}
	}

	slices.Sort(ids)
	c.view, c.recheck = view, nil
	for g := range view.Only(slices.Compact(ids)).Live() {
		replica, _ := local(g.ID)
		lacks := lacksVote(view, g, &replica) && !c.isStoppedEverywhere(g, &replica)
		// A replica that is out of service may later turn out to be damaged, and then lacks
		// its vote.
		if lacks || replica.Err != nil {
			c.recheck = append(c.recheck, g.ID)
		}
		switch {
		case !lacks:
			c.voting[g.ID] = g.Members.IsVoter(view.Identity.NodeID)
		case !ready || c.voting[g.ID]:
			// The vote counts as missing, because the node is not ready yet or has held the vote
			// before. Remember the group, so that it also counts once the node is ready.
			missing = append(missing, g.ID)
			c.voting[g.ID] = true
		}
	}
	return missing
}

// isStoppedEverywhere reports whether g has stopped on all its nodes, and is a keyspace or another
// group that has no copy of its state (see Durable). That is
// assumed if its replica here is out of service, it makes no progress elsewhere either, and no peer
// can supply its state. Such a group does not keep the node from being ready. Its other nodes
// are probably in the same condition. If they all turned unready, one broken group would make
// the cluster unavailable to all others.
func (c *missingVoteTracker) isStoppedEverywhere(g *catalog.Group, replica *GroupStatus) bool {
	// ErrNoState says that the replica waits for the state of a peer.
	lostState := errors.Is(replica.Err, multiraft.ErrNoState)
	mayFetchState := lostState && !c.noStateSource(g.ID)
	referable := g.Kind == catalog.KeyspaceKind || lostState
	votes := g.Members.IsVoter(c.view.Identity.NodeID)
	// LeftBehind is set if the group goes on under a leader elsewhere. SteadyTicks is for how long
	// the replica has seen no change of leader.
	stoppedEverywhere := replica.Err != nil && !replica.LeftBehind && replica.SteadyTicks > c.stoppedTicks
	return referable && votes && stoppedEverywhere && !mayFetchState
}

// lacksVote reports whether g has a voter too few, and will have until this node's replica has been
// created and has caught up. view is this node's catalog. If the node has no replica, replica is
// the zero value.
func lacksVote(view *catalog.View, g *catalog.Group, replica *GroupStatus) bool {
	self := view.Identity.NodeID
	votes := g.Members.IsVoter(self)
	switch {
	case votes && slices.Contains(g.Lost, self):
		// The node is a voter whose replica is lost.
		return true
	case !slices.Contains(g.Voters, self):
		// Placement does not want the node as a voter. g.Voters are the wanted voters, and
		// g.Members the actual ones.
		return false
	case replica.Err != nil && !repair.Damaged(replica.Err) && !multiraft.Passing(replica.Err):
		// The fault is neither damage that peers can repair nor transient (Passing). So the machine
		// itself has failed, and waiting does not fix that.
		return false
	case !votes:
		// The node is to become a voter. A vote is missing only if the group has fewer intact
		// voters than it wants. That is not so if a replica merely moves here, because the voter
		// that it replaces stays until then.
		intact := slices.DeleteFunc(slices.Clone(g.Members.Voters), func(n NodeID) bool {
			return slices.Contains(g.Lost, n)
		})
		return len(intact) < len(g.Voters)
	case replica.Err != nil:
		// The replica is out of service. It is rebuilt only if the other voters form a quorum,
		// assuming that they are all alive. Otherwise there is nothing to wait for.
		return view.DecidesWithout(g, self, func(NodeID) bool { return true })
	}
	// The catalog has the node as a voter. The variable since is the log index at which the node
	// was added to the group. It is 0 for an initial member, which has its vote from the start. A
	// later member has its vote once its own replica sees it as a voter. A new replica replays old
	// memberships, so what it sees counts only once it has applied the log up to that index.
	since := g.SinceOf(self)
	return since != 0 && (replica.Applied < since || !replica.Members.IsVoter(self))
}

// whyUnready returns a message that says what keeps the node from being ready.
func (h *Host) whyUnready() string {
	switch health := h.Health(); {
	case health.Disk != nil:
		return health.Disk.Error()
	case len(health.Awaited) > 0:
		why := []string{
			fmt.Sprintf("the first start waits for %s, and all need the same list and CA (%s)",
				phrase.Nodes(health.Awaited).Long, firstStartAdvice),
		}
		for _, p := range h.transport.Peers() {
			if slices.Contains(health.Awaited, p.ID) && p.LastError != nil {
				why = append(why, fmt.Sprintf("node %d: %v", p.ID, p.LastError))
			}
		}
		return strings.Join(why, "; ")
	case len(health.Rebuilding) > 0:
		return fmt.Sprintf("its replicas of %d groups do not vote yet", len(health.Rebuilding))
	case len(health.Behind) > 0:
		return fmt.Sprintf("its replicas of %d groups are behind", len(health.Behind))
	}
	return "it has not heard from a leader of group 0"
}
