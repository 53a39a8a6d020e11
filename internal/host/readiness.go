package host

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla/internal/host/replica/readiness"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/ticks"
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
//     lost or being rebuilt. readiness.VoteTracker finds them.
//   - Groups in which this node votes, but is far behind. readiness.LagTracker finds them.
//
// None of this is stored. The catalog shows which votes are missing, also after a restart.
func (h *Host) watchReadiness() {
	gate := readyGate{host: h, reminded: time.Now()}
	votes := readiness.NewVoteTracker(stoppedElections*h.cfg.ElectionTicks(), h.repairer.FetchFailed)
	newCluster := h.dir.HasBootstrapped && !h.founding.lostDisk.Load()
	leaderlessTicks := leaderlessElections * h.cfg.ElectionTicks()
	lagging := readiness.NewLagTracker(h.NodeID(), newCluster, h.cfg.ElectionTimeout, leaderlessTicks)
	// The feed names the groups whose local replica has changed since the last Take.
	feed := h.engine.Follow()
	for {
		changed := feed.Take()
		missing := votes.Update(h.View(), changed, h.engine.GroupStatus, gate.ready)
		h.missingVotes.Store(&missing)
		behind, noLeader := lagging.Update(changed, h.engine.GroupStatus, gate.ready)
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
	if noLeader && r.servedTicks <= h.cfg.ElectionTicks() {
		return
	}

	r.reminded = time.Now()
	if !r.ready && h.Serving() && !h.isUnacceptedAndCutOff() {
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
	return s.Err == nil && s.Leader == wire.NoNode && s.SteadyTicks > stoppedElections*h.cfg.ElectionTicks()
}

// flagsAsFields rewords advice for the caller of WaitReady, who has a Config and no command line.
// The advice is shared with the log, and may come from a peer.
var flagsAsFields = strings.NewReplacer(
	"--start-empty ID:LABEL", "Config.StartEmpty",
	"--start-empty", "Config.StartEmpty",
	"--join", "Config.Join",
)

// whyUnready returns a message that says what keeps the node from being ready.
func (h *Host) whyUnready() string {
	if why := h.whyNotFounded(); why != "" {
		return why
	}
	if refusal := h.dir.JoinRefusal(); refusal != nil && h.isUndecided() {
		return "it is not admitted yet: " + refusal.Error()
	}
	switch health := h.Health(); {
	case health.Disk != nil:
		return health.Disk.Error()
	case len(health.Awaited) > 0:
		why := []string{
			fmt.Sprintf("the first start waits for %s, and all need the same list and CA (%s)",
				phrase.Nodes(health.Awaited).Long, firstStartAdvice),
		}
		if foreign := h.whyForeign(); foreign != "" {
			why = append(why, foreign)
		}
		for _, p := range h.transport.Peers() {
			if slices.Contains(health.Awaited, p.ID) && p.LastError != nil {
				why = append(why, fmt.Sprintf("node %d: %v", p.ID, p.LastError))
			}
		}
		return strings.Join(why, "; ")
	case health.BelowFloor != nil:
		return "it waits until " + minLevelText(health.BelowFloor)
	case len(health.Rebuilding) > 0:
		return fmt.Sprintf("its replicas of %d groups do not vote yet", len(health.Rebuilding))
	case len(health.Behind) > 0:
		return fmt.Sprintf("its replicas of %d groups are behind", len(health.Behind))
	}
	return "it has not heard from a leader of group 0"
}
