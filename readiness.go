package flotilla

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/internal/replica/repair"
	"flotilla/internal/util/ticks"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

const (
	// remindInterval is how often the log repeats which groups keep a node from being ready.
	remindInterval = 30 * time.Second
	// stoppedElections is after how many election timeouts a replica that is out of service and
	// hears no leader considers its group stopped. The other voters have had time to elect one
	// by then.
	stoppedElections = 5
)

// watchReadiness lets the node serve, closes h.ready when no vote is missing, and keeps
// h.missingVotes up to date until the node closes. A vote is "missing" while a group is a voter
// short because this node's replica is lost or being rebuilt.
//
// A node serves once it has caught up (see registerAndServe). It is ready once its lost replicas
// vote again and none is behind, because operators take "ready" as permission to stop the next
// node. None of this is stored. The catalog shows which votes are missing, also after a restart.
func (h *Host) watchReadiness() {
	pollInterval := h.cfg.Heartbeat
	ready, reminded := false, time.Now()
	votes := voteCount{
		view:          &catalog.View{},
		voting:        map[GroupID]bool{},
		stoppedTicks:  stoppedElections * h.cfg.electionTicks(),
		noStateSource: h.repairer.FetchFailed,
	}
	lagging := lagTracker{
		self:            h.identity.NodeID,
		firstStart:      h.bootstrapped,
		election:        h.cfg.ElectionTimeout,
		since:           map[GroupID]time.Time{},
		leaderlessTicks: leaderlessElections * h.cfg.electionTicks(),
	}
	// servedTicks counts the polls, one per heartbeat, in which the node has been serving but
	// not ready.
	servedTicks := 0
	for feed := h.engine.Follow(); ; {
		changed := feed.Take()
		missing := votes.update(h.catalog.View(), changed, h.engine.GroupStatus, ready)
		h.missingVotes.Store(&missing)
		behind, noLeader := lagging.update(changed, h.engine.GroupStatus, ready)
		h.behind.Store(&behind)
		if !ready && h.Serving() {
			servedTicks++
		}

		// awaited are the groups that keep the node from being ready.
		awaited := behind
		if !h.catalogLeaderless() { // a lost vote cannot come back without group 0
			awaited = slices.Concat(missing, behind)
		}

		switch {
		case noLeader && len(awaited) == 0 && servedTicks <= h.cfg.electionTicks():
			// Some replica knows no leader, and so cannot tell whether it is behind. Wait for an
			// election timeout, within which it would hear from a leader if there is one.
		case len(awaited) == 0:
			reminded = time.Now()
			if !ready && h.Serving() {
				ready = true
				close(h.ready)
				pollInterval = h.cfg.ElectionTimeout
			}
		case time.Since(reminded) >= remindInterval:
			reminded = time.Now()
			h.log.Warn("not ready: replicas on this node do not vote yet, or are behind",
				"groups", len(awaited), "first", awaited[0],
				"next",
				"keep the other nodes running; a group needs a leader to take a replica back, and this node needs disk space for it")
		}
		if ticks.Sleep(h.ctx, pollInterval) != nil {
			return
		}
	}
}

// catalogLeaderless reports whether this node has known no leader of group 0 for longer than an
// ordinary election takes.
func (h *Host) catalogLeaderless() bool {
	s, _ := h.engine.GroupStatus(wire.MetadataGroup)
	return s.Err == nil && s.Leader == wire.NoNode && s.SteadyTicks > stoppedElections*h.cfg.electionTicks()
}

// voteCount finds the groups that lack this node's vote. It visits only those that have changed,
// lacked the vote or are out of service.
type voteCount struct {
	view    *catalog.View
	voting  map[GroupID]bool // the groups in which the node votes, or is expected to
	recheck []GroupID
	// stoppedTicks is stoppedElections in ticks.
	stoppedTicks int
	// noStateSource reports whether no peer could serve a group's state when all were last asked.
	noStateSource func(GroupID) bool
}

// update returns the groups that lack this node's vote. changed are the groups whose replica has
// changed since the last call. Once the node is ready, only votes that it has held count as
// missing. When a dead node is removed, all other nodes get new replicas at the same time, and they
// must not all turn unready.
func (c *voteCount) update(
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
		lacks := lacksVote(view, g, &replica) && !c.stopped(g, &replica)
		if lacks || replica.Err != nil { // it may turn out to be damaged later
			c.recheck = append(c.recheck, g.ID)
		}
		switch {
		case !lacks:
			c.voting[g.ID] = g.Members.IsVoter(view.Identity.NodeID)
		case !ready || c.voting[g.ID]:
			// Before the node is ready, every vote that it lacks counts. Remember the group, so
			// that it keeps counting afterwards.
			missing = append(missing, g.ID)
			c.voting[g.ID] = true
		}
	}
	return missing
}

// stopped reports whether g is a keyspace that is out of service here, makes no progress elsewhere
// either, and cannot get a peer's state. Such a keyspace does not keep the node from being ready.
// Its other nodes are probably in the same state, and if they all turned unready, the loss of one
// tenant would take the cluster from all other tenants.
func (c *voteCount) stopped(g *catalog.Group, replica *GroupStatus) bool {
	mayFetchState := errors.Is(replica.Err, multiraft.ErrNoState) && !c.noStateSource(g.ID)
	votesInKeyspace := g.Kind == catalog.KeyspaceKind && g.Members.IsVoter(c.view.Identity.NodeID)
	// LeftBehind would show that the group goes on without this replica.
	stoppedEverywhere := replica.Err != nil && !replica.LeftBehind && replica.SteadyTicks > c.stoppedTicks
	return votesInKeyspace && stoppedEverywhere && !mayFetchState
}

// lacksVote reports whether g is a vote short until the replica on view's node has been created and
// has caught up. If the node has no replica, replica is the zero value.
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
		return false // the machine failed, and waiting does not fix that
	case !votes:
		// The node is to become a voter. A vote is missing only if the group has fewer intact
		// voters than it wants. That is not so if a replica merely moves here, because the voter
		// that it replaces stays until then.
		intact := slices.DeleteFunc(slices.Clone(g.Members.Voters), func(n NodeID) bool {
			return slices.Contains(g.Lost, n)
		})
		return len(intact) < len(g.Voters)
	case replica.Err != nil:
		// The replica is rebuilt only if the others have a quorum. Otherwise there is nothing to
		// wait for.
		return view.DecidesWithout(g, self, func(NodeID) bool { return true })
	}
	// The catalog has the node as a voter. An initial member (since is 0) has its vote. A later
	// member has it once its own replica sees it as a voter. A new replica replays old memberships,
	// so its view counts only from the index at which it was added.
	since := g.SinceOf(self)
	return since != 0 && (replica.Applied < since || !replica.Members.IsVoter(self))
}

// whyUnready says in words what a node that is not ready waits for.
func (h *Host) whyUnready() string {
	switch health := h.Health(); {
	case health.Disk != nil:
		return health.Disk.Error()
	case len(health.Awaited) > 0:
		why := []string{
			fmt.Sprintf("the first start waits for nodes %v, which need the same list and CA (%s)",
				health.Awaited, correctFirstStart),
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
