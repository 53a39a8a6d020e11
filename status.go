package flotilla

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/steward"
	"flotilla/epoch"
	"flotilla/internal/bell"
	"flotilla/internal/eventlog"
	"flotilla/internal/latency"
	"flotilla/internal/pause"
	"flotilla/internal/scrub"
	"flotilla/quictransport"
	"flotilla/raft/logstore"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream/courier"
)

// Status is a cluster as this node sees it.
type Status struct {
	Cluster   string
	ClusterID string
	Node      NodeID
	// Epoch is the applied one, Observed the highest heard of; they differ while this node catches up.
	Epoch    Epoch
	Observed Epoch
	Serving  bool
	Nodes    []NodeStatus
	// Groups are all of the cluster; those without a replica here have no role, term or indexes.
	Groups []GroupStatus
	// Transfers are the snapshots on their way from this node and to it.
	Transfers []Transfer
}

// NodeStatus is one node of the cluster as this node sees it.
type NodeStatus struct {
	ID NodeID
	// Address is where peers and native clients find it, HTTP its HTTP side.
	Address string
	HTTP    string
	// Version is the program version that the node reported at its last start; may be empty.
	Version string
	// State is "up" or "down" for an active member, depending on this node's connection to it. Otherwise it is "listed" (before
	// the first start), "draining", "leaving" or "removed".
	State string
}

// Status returns what this node knows. It waits for nothing.
func (h *Host) Status() Status {
	view, stamp := h.catalog.View(), h.fence.Stamp()
	s := Status{
		Cluster: h.identity.ClusterName, ClusterID: h.identity.ClusterID.String(), Node: h.identity.NodeID,
		Epoch: stamp.Applied, Observed: stamp.Observed, Serving: h.Serving(),
		Transfers: h.Transfers(),
	}
	up := h.Reached()
	for _, n := range view.Topology.Nodes {
		state := n.State.String()
		if n.State == catalog.NodeActive {
			state = map[bool]string{true: "up", false: "down"}[slices.Contains(up, n.ID)]
		}
		s.Nodes = append(s.Nodes, NodeStatus{ID: n.ID, Address: n.Addr, HTTP: n.HTTP, Version: n.Version, State: state})
	}
	s.Groups = make([]GroupStatus, 0, len(view.Groups))
	for g := range view.Live() {
		local, here := h.engine.GroupStatus(g.ID)
		if !here {
			local = GroupStatus{ID: g.ID, Voters: g.Members.Voters, Learners: g.Members.Learners, Members: g.Members}
		}
		s.Groups = append(s.Groups, local)
	}
	return s
}

// Reached returns this node and the peers that it is connected to, sorted.
func (h *Host) Reached() []NodeID {
	ids := slices.AppendSeq([]NodeID{h.identity.NodeID}, maps.Keys(h.connected()))
	slices.Sort(ids)
	return ids
}

// Replicas returns the groups that have a replica on this node, as Status has them.
func (h *Host) Replicas() []GroupStatus { return h.engine.Status() }

// Replica returns this node's replica of one group, if it has one. It does not wake the group.
func (h *Host) Replica(id GroupID) (GroupStatus, bool) { return h.engine.GroupStatus(id) }

// Follow returns a feed of the replicas here that come, go or change their leader or term. It loses no change. Close it after use.
func (h *Host) Follow() *multiraft.Feed { return h.engine.Follow() }

// AwakeReplicas is Replicas without those that sleep. It includes every replica that is out of service, stuck or leaderless.
func (h *Host) AwakeReplicas() []GroupStatus { return h.engine.Awake() }

// Totals counts this node's replicas without visiting them.
func (h *Host) Totals() multiraft.Totals { return h.engine.Totals() }

// View returns the catalog as it is applied here: nodes, groups as wanted and as they are, routing. It is immutable.
func (h *Host) View() *catalog.View { return h.catalog.View() }

// Routing returns the shard table; it is immutable.
func (h *Host) Routing() *catalog.Routing { return &h.catalog.View().Routing }

// Stats are a node's counters since its start.
type Stats struct {
	Epoch epoch.Stamp
	// Proposals made at this node, by what became of them.
	Proposals struct{ Applied, NotApplied, Unknown uint64 }
	Engine    multiraft.Stats
	Transport quictransport.Stats
	Log       logstore.Stats
	Scrub     scrub.Stats
	Snapshots courier.Stats
	// CommitTimes has how long the applied proposals took.
	CommitTimes latency.Counts
}

// Stats returns the counters.
func (h *Host) Stats() Stats {
	s := Stats{
		Epoch: h.fence.Stamp(), Engine: h.engine.Stats(), Transport: h.transport.Stats(), Log: h.store.Stats(),
		Scrub: h.scrub.Stats(), Snapshots: h.courier.Stats(), CommitTimes: h.commitTimes.Counts(),
	}
	s.Proposals.Applied, s.Proposals.NotApplied, s.Proposals.Unknown = h.applied.Load(), h.notApplied.Load(), h.unknown.Load()
	return s
}

// leaderlessElections is after how many election timeouts without a leader a group is no longer taken to be electing one.
// It leaves room for several split votes.
const leaderlessElections = 10

// Health is what is wrong with a node at present. In the zero value nothing is.
type Health struct {
	// Alive is not nil if the node has failed, or if its loop or its log writer does not respond.
	Alive error
	// Disk is not nil while the disk hangs or is full, and is ErrReverted if it went back in time.
	Disk error
	// SlowDisk is set while one write to the log after another is slow. The node serves, and leaves leading to others.
	SlowDisk bool
	// Rebuilding are the groups that are a vote short until their replica on this node has caught up.
	// Do not stop another node while there are any.
	Rebuilding []GroupID
	// Leaderless are the groups whose replica on this node has known no leader for ten election timeouts.
	Leaderless []GroupID
	// Awaited are the nodes of the initial cluster that a first start still waits for.
	Awaited []NodeID
	// Foreign are the members at whose address a node of another cluster answers.
	Foreign []NodeID
	// Reverted are the peers that run but take no part, because their data directory went back in time.
	Reverted []NodeID
}

// Health returns the node's present condition, which can worsen after Ready is closed. It waits for neither disk nor peers.
func (h *Host) Health() Health {
	health := Health{Alive: cmp.Or(h.Err(), h.engine.Alive()), Disk: cmp.Or(h.starts.Err(), h.engine.DiskErr())}
	health.SlowDisk = h.engine.DiskSlow()
	health.Foreign, health.Reverted = h.estranged()
	if h.founding.Load() {
		health.Awaited = h.unmet()
	}
	if missing := h.missingVotes.Load(); missing != nil {
		health.Rebuilding = slices.Clone(*missing)
	}
	limit := leaderlessElections * int(h.cfg.ElectionTimeout/h.cfg.Heartbeat)
	view := h.catalog.View()
	for _, s := range h.engine.Awake() {
		if g, _ := view.FindGroup(s.ID); g.Hosted(h.identity.NodeID) && s.Err == nil && s.Leader == wire.NoNode && s.SteadyTicks > limit {
			health.Leaderless = append(health.Leaderless, g.ID)
		}
	}
	return health
}

// remindEvery is how often the log repeats which groups keep a node from being ready.
const remindEvery = 30 * time.Second

// watchReadiness lets the node serve, closes h.ready when no vote is missing, and keeps h.missingVotes up to date until the node closes.
//
// A node serves once it has caught up with group 0. It is ready once its lost replicas vote again too, because operators take
// "ready" as permission to stop the next node. Nothing of it is stored. The catalog shows which votes are missing, also after a restart.
func (h *Host) watchReadiness() {
	look := time.NewTicker(h.cfg.Heartbeat)
	defer look.Stop()
	ready, reminded := false, time.Now()
	votes := voteCount{view: &catalog.View{}, held: map[GroupID]bool{}}
	for feed := h.engine.Follow(); ; {
		missing := votes.update(h.catalog.View(), feed.Take(), h.engine.GroupStatus, ready)
		h.missingVotes.Store(&missing)
		switch {
		case len(missing) == 0:
			reminded = time.Now()
			if !ready && h.Serving() {
				ready = true
				close(h.ready)
				look.Reset(h.cfg.ElectionTimeout)
			}
		case time.Since(reminded) >= remindEvery:
			reminded = time.Now()
			h.log.Warn("not ready: replicas on this node do not vote yet", "groups", len(missing), "first", missing[0],
				"next", "keep the other nodes running; a group needs a leader to take a replica back")
		}
		select {
		case <-look.C:
		case <-h.life.Done():
			return
		}
	}
}

// voteCount finds the groups that lack this node's vote. It visits only those that have changed, lacked the vote or are out of service.
type voteCount struct {
	view  *catalog.View
	held  map[GroupID]bool // the node holds or owes a vote
	again []GroupID
}

// update returns the groups whose vote is missing. changed are those whose replica has changed since the last call. A ready node owes
// only votes that it held: when a dead node is removed, all others get new replicas at once, and they must not all turn unready.
func (c *voteCount) update(view *catalog.View, changed []GroupID, local func(GroupID) (GroupStatus, bool), ready bool) (missing []GroupID) {
	ids := slices.Concat(changed, c.again)
	for g := range view.ChangedSince(c.view) {
		ids = append(ids, g.ID)
	}
	slices.Sort(ids)
	c.view, c.again = view, nil
	for g := range view.Only(slices.Compact(ids)).Live() {
		replica, _ := local(g.ID)
		lacks := lacksVote(view, g, &replica)
		if lacks || replica.Err != nil { // it may turn out to be damaged later
			c.again = append(c.again, g.ID)
		}
		switch {
		case !lacks:
			c.held[g.ID] = g.Members.IsVoter(view.Identity.NodeID)
		case !ready || c.held[g.ID]:
			missing, c.held[g.ID] = append(missing, g.ID), true
		}
	}
	return missing
}

// lacksVote reports whether g is a vote short until the replica on view's node has been made and has caught up.
// If the node has no replica, replica is the zero value.
func lacksVote(view *catalog.View, g *catalog.Group, replica *GroupStatus) bool {
	self := view.Identity.NodeID
	votes := g.Members.IsVoter(self)
	switch {
	case votes && slices.Contains(g.Lost, self):
		return true
	case !slices.Contains(g.Voters, self):
		return false
	case replica.Err != nil && !damaged(replica.Err) && !multiraft.Passing(replica.Err):
		return false // its machine failed, and waiting does not mend that
	case !votes:
		// A replica that only moves here is not missed: the voter that it replaces stays until it votes.
		intact := slices.DeleteFunc(slices.Clone(g.Members.Voters), func(n NodeID) bool { return slices.Contains(g.Lost, n) })
		return len(intact) < len(g.Voters)
	case replica.Err != nil:
		return view.DecidesWithout(g, self, func(NodeID) bool { return true }) // otherwise it is never made anew
	}
	// A new replica replays old memberships, so its own word counts only from the index at which it was added.
	since := g.SinceOf(self)
	return since != 0 && (replica.Applied < since || !replica.Members.IsVoter(self))
}

// Lower packages emit typed events and never log; here they become log lines.

func (h *Host) logEvent(e logstore.Event) { eventlog.Write(h.log, levelOf(e), "log", e) }

func (h *Host) engineEvent(e multiraft.Event) {
	h.bursts.Write(h.log, levelOf(e), "raft", uint64(burstGroup(e)), e)
	h.events.Tell(e)
	switch e.(type) {
	case multiraft.MembershipChanged, multiraft.LeaderChanged:
		if h.steward != nil { // nil while the engine is made
			h.steward.Wake()
		}
	}
}

// burstGroup returns the group of an event that thousands of healthy groups may have at once, and 0 for other events.
func burstGroup(e multiraft.Event) GroupID {
	switch e := e.(type) {
	case multiraft.LeaderChanged:
		return e.Group
	case multiraft.MembershipChanged:
		return e.Group
	case multiraft.GroupRefused:
		return e.Group
	case multiraft.SnapshotMade:
		return e.Group
	case multiraft.SnapshotInstalled:
		return e.Group
	}
	return 0
}

func (h *Host) stepEvent(e steward.StepFailed) {
	level := slog.LevelInfo
	if refused := (*Error)(nil); errors.As(e.Err, &refused) && refused.Retryable() {
		level = slog.LevelDebug // it is tried again, and most often only early
	}
	eventlog.Write(h.log, level, "placement", e)
}

// courierEvent logs and publishes an event of a snapshot transfer.
func (h *Host) courierEvent(e courier.Event) {
	level := levelOf(e)
	if ended, ok := e.(courier.TransferEnded); ok && ended.Trouble() && !h.closing.Load() {
		level = slog.LevelWarn
	}
	eventlog.Write(h.log, level, "snapshots", e)
	h.events.Tell(e)
}

// Event is something that happened on this node and ends up in its log: one of the types of the packages raft/multiraft and
// snapshotstream/courier.
type Event any

// Events yields this node's events from this call on, until ctx ends or the node closes. A slow consumer loses the oldest events.
// The second value counts the events lost right before the one yielded.
func (h *Host) Events(ctx context.Context) iter.Seq2[Event, int] {
	return h.events.Listen(ctx, eventQueue)
}

// Topology yields the current catalog, and a newer one after each change of nodes, groups or routing, until ctx ends or the node
// closes. Applied rises with each view, but views may be skipped. They are immutable.
func (h *Host) Topology(ctx context.Context) iter.Seq[*catalog.View] {
	changes := h.views.Listen(ctx, 1)
	return func(yield func(*catalog.View) bool) {
		last := h.catalog.View()
		if !yield(last) {
			return
		}
		for v := range changes {
			if v.Applied <= last.Applied { // published before the first view was taken
				continue
			}
			if last = v; !yield(v) {
				return
			}
		}
	}
}

// eventQueue bounds the events that wait for one listener.
const eventQueue = 1024

func levelOf(e any) slog.Level {
	switch e := e.(type) {
	case multiraft.GroupRefused:
		if e.Reason != wire.RefuseUnknownGroup { // a peer that has yet to make its replica is usual
			return slog.LevelWarn
		}
	case logstore.Rotated, logstore.Unlinked, logstore.Draining, multiraft.SnapshotSending, multiraft.SnapshotSent: // the courier logs transfers
		return slog.LevelDebug
	case scrub.LogDamaged, scrub.LogRenewed, scrub.SnapshotDamaged, scrub.PassFailed, logstore.Corrupted, logstore.SpaceLow, logstore.HousekeepingFailed, multiraft.DiskStalled, multiraft.DiskSlow, multiraft.DiskFull,
		multiraft.MachineStuck, multiraft.RequestPanicked,
		multiraft.ApplyWaits, multiraft.ChangeRefused, multiraft.SnapshotDamaged, multiraft.SnapshotFailed, courier.NotInstalled:
		return slog.LevelWarn
	case logstore.Quarantined, logstore.Fenced, multiraft.GroupQuarantined, multiraft.LogFenced:
		return slog.LevelError
	}
	return slog.LevelInfo
}

func (h *Host) transportEvent(e quictransport.Event) {
	level := slog.LevelInfo
	if e.Trouble() && !h.closing.Load() {
		level = slog.LevelWarn
	}
	args := []any{"peer", e.Peer, "addr", e.Addr}
	if e.Err != nil {
		args = append(args, "error", e.Err)
	}
	h.log.Log(context.Background(), level, "peer "+e.Kind.String(), args...)
	h.heedRefusal(e)
	if e.Kind == quictransport.EventConnected {
		bell.Ring(h.peerMet)
	}
}

// Certificates can be reloaded and the clock can be set, so the expiry is checked every expiryLook. An unchanged warning is repeated
// every expiryRepeat.
const (
	expiryLook   = time.Minute
	expiryRepeat = 24 * time.Hour
)

// watchExpiry logs that the node's certificate or its authority is about to expire or has expired, until the node closes.
func (h *Host) watchExpiry() {
	var said string
	var saidAt time.Time
	for {
		now, expiry := time.Now(), h.tls.Current().Expiry()
		level, wait := slog.LevelError, expiryLook
		if !now.After(expiry.At) {
			level, wait = slog.LevelWarn, min(wait, expiry.At.Sub(now)+time.Millisecond)
		}
		if warning := expiry.Warning(now); warning != "" && (warning != said || now.Sub(saidAt) >= expiryRepeat) {
			said, saidAt = warning, now
			h.log.Log(h.life, level, warning, "next", expiry.Next())
		}
		if pause.For(h.life, wait) != nil {
			return
		}
	}
}

// Reverted returns ErrReverted if the data directory went back in time, and nil otherwise.
// Unlike Health it visits no group, so it is cheap enough to call for each request.
func (h *Host) Reverted() error { return h.starts.Err() }
