package host

import (
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/record"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/host/cluster/clocks"
	"flotilla/internal/host/cluster/closing"
	"flotilla/internal/host/hooks"
	"flotilla/internal/host/machines"
	"flotilla/internal/host/probe"
	"flotilla/internal/host/recovery"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/host/replica/repair"
	"flotilla/internal/host/steward"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// newSteward creates the node's steward. The catalog, which is the state of group 0, says which
// nodes should hold each group. The steward creates and destroys replicas and changes memberships
// to match it. This file connects the steward to the rest of the node: steward.Config describes
// each callback, and stewardHost implements most of them.
//
// newSteward also registers three services that peers call: closing a group before its deletion,
// reporting load (loadService), and listing the nodes in reach (connectedService).
func (h *Host) newSteward() *steward.Steward {
	h.stewardFeed = h.engine.Follow()
	closer := &closing.Closer{
		Heartbeat:       h.cfg.Heartbeat,
		ElectionTimeout: h.cfg.ElectionTimeout,
		Engine:          h.engine,
		Peers:           h.calls,
		View:            h.View,
	}
	closer.Serve(h.calls)
	s := steward.New(steward.Config{
		Self:          h.NodeID(),
		Engine:        stewardHost{h},
		Meta:          h.meta,
		Peers:         h.connected,
		Administrable: h.epochFence.Administrable,
		BelowMinLevel: h.BelowMinLevel,
		CheckMinLevel: h.checkMinLevel,
		Base:          h.joinerLogBase,
		TLS:           h.dir.TLS,
		Replace:       h.requestRejoin,
		Authority:     h.loadCA,
		Imports:       stewardHost{h},
		Events:        h.stepEvent,
		Silence:       h.cfg.ElectionTimeout,
		Keyspaces:     h.keyspaceHost(),
		Close:         closer.Close,
		CheckClosable: closer.Check,
		KeepReplaced:  h.keepReplaced,
		AdmitKeyspace: h.keyspaces.AdmitKeyspace,
		Full:          h.keyspaces.FullNodes,
		Overdue:       h.logOverdue,
		RemovesDead:   h.logRemovalOfDead,
		Raised:        h.logRaised,
		TopLevel: func(n catalog.Node) catalog.Level {
			return catalog.Level(h.profileOf(n).Level)
		},
		MachineVersion:   func(n catalog.Node) uint32 { return h.profileOf(n).Machine },
		CheckKindVersion: h.machines.CheckKindVersion,
		Unconfirmed: func(ctx context.Context, v *catalog.View) []NodeID {
			return catalogsync.Unconfirmed(ctx, h.calls, v)
		},
		Incarnations:  h.incarnations,
		StageState:    stewardHost{h}.StageState,
		Clock:         h.newClock(),
		Gauge:         hostGauge{h},
		NodeOfSerial:  h.transport.NodeOfSerial,
		Revoked:       h.hasRevokedCertificate,
		ConnectedAt:   h.connectedAt,
		ConfirmQuorum: h.confirmQuorum,
	})
	connectedService.Serve(h.calls, h.serveConnected)
	h.Handle(loadService, s.ServeWeighing)
	return s
}

// Admin returns the handle for administering the cluster through this node.
func (h *Host) Admin() *steward.Admin { return h.steward.Admin() }

// connectedService asks a node which nodes it reaches.
var connectedService = peerrpc.NewService(
	"flotilla.connected",
	peerrpc.Empty,
	peerrpc.Record[connectedReply](&record.Codec{
		Limits:      record.Limits{"nodes": 2 * steward.MaxNodes},
		SkipUnknown: true,
	}),
)

type connectedReply struct {
	Nodes []NodeID `max:"nodes"`
}

func (h *Host) serveConnected(context.Context, NodeID, peerrpc.None) (connectedReply, error) {
	return connectedReply{Nodes: h.Reached()}, nil
}

// connectedAt is the callback steward.Config.ConnectedAt.
func (h *Host) connectedAt(ctx context.Context, peer NodeID) ([]NodeID, error) {
	reply, err := connectedService.Call(ctx, h.calls, peer, peerrpc.None{})
	return reply.Nodes, err
}

// confirmQuorum is the callback steward.Config.ConfirmQuorum. It looks for another node that leads
// the group. A leader has every committed entry, and steps down once it lacks a quorum. The
// question needs no write, so a full disk does not hold it up.
func (h *Host) confirmQuorum(ctx context.Context, id GroupID) error {
	_, err := h.Group(id).leaderElsewhere(ctx)
	if err != nil {
		return &Error{Code: wire.CodeNoLeader, Group: id, Cause: err, Detail: "the replica here may be the last one"}
	}
	return nil
}

// keepReplaced is the callback steward.Config.KeepReplaced.
func (h *Host) keepReplaced(ctx context.Context, id GroupID, acceptLoss bool) error {
	unkept, err := recovery.KeepWherePossible(ctx, h, id, h.Reached(), acceptLoss)
	if len(unkept) > 0 {
		h.alertLog.Warn("a group is being replaced, and some nodes cannot set their replicas aside",
			"group", id, "nodes", unkept,
			"next", "copy the files of a node that is down before you start it, if it may have later writes")
	}
	return err
}

// newClock returns the clock by which things expire, and lets the peers ask it.
func (h *Host) newClock() steward.Clock {
	wall := probe.From(h.ctx).WallClock
	if wall == nil {
		wall = time.Now
	}
	seen := clocks.Load(clocks.Config{
		Dir:     h.cfg.Dir,
		Level:   func() catalog.Level { return h.View().Level() },
		Wall:    wall,
		Peers:   h.calls,
		Reached: h.Reached,
	})
	seen.Serve(h.calls)
	return seen
}

// incarnations returns the connected peers, each with the count of its starts. The steward uses it
// to notice a node that keeps restarting.
func (h *Host) incarnations() map[NodeID]wire.Incarnation {
	up := map[NodeID]wire.Incarnation{}
	for _, p := range h.transport.Peers() {
		if p.Connected {
			up[p.ID] = p.Incarnation
		}
	}
	return up
}

// stewardHost is the node as the steward sees it. The steward decides which replicas this node
// should have and how their memberships should change. It uses neither the engine nor files
// directly, so that the simulator can run it too. stewardHost carries its decisions out, through
// three interfaces:
//
//   - steward.Engine lists, creates and removes replicas, and changes members and leaders.
//   - steward.Importer makes a new group from an exported state. The state is first "staged": it is
//     verified and stored on this node's disk, and belongs to no group yet.
//   - steward.KeyspaceHost has the methods that only keyspaces need.
//
// A replica consists of a Raft log and a state machine. A Durable machine keeps its state in files
// of its own, which the engine does not manage. The machine must remove those files in Close when
// its replica ends. The node records the groups whose files it has written itself, and may erase
// only those files. That record is called the ownership (machinestate.Ownership).
type stewardHost struct{ *Host }

// Held returns the groups that have a snapshot or a replica on this node.
func (h stewardHost) Held() []GroupID {
	ids := h.dir.Snapshots.Groups()
	for _, s := range h.engine.Status() {
		ids = append(ids, s.ID)
	}
	return ids
}

// Changed returns the groups whose replica has changed since the last call.
func (h stewardHost) Changed() []GroupID { return h.stewardFeed.Take() }

// HasSnapshot also counts the file of a keyspace that has moved away, which is removed like one.
func (h stewardHost) HasSnapshot(id GroupID) bool {
	_, hasSnapshot := h.dir.Snapshots.Newest(id)
	_, hasFile := h.formerFiles.Load(id)
	return hasSnapshot || hasFile
}

// Replica describes this node's replica of a group in the steward's terms, and reports whether
// there is one. Unfit are the followers that should not become leader, either in the engine's view
// or because Group.LimitLeaders excludes them. Settled says that the leader has been the same for
// long enough to be asked to hand over.
func (h stewardHost) Replica(id GroupID) (steward.Replica, bool) {
	s, here := h.engine.GroupStatus(id)
	return steward.Replica{
		Group:      s.ID,
		Leads:      s.Leader == h.NodeID(),
		Members:    s.Members,
		Out:        s.Err != nil,
		Damaged:    s.Err != nil && repair.Damaged(s.Err),
		Refusing:   s.Refusing,
		Unfit:      slices.Concat(s.Unfit, h.barredLeaders(s)),
		Behind:     s.Behind,
		Leaderless: s.Leader == wire.NoNode,
		Closed:     errors.Is(s.Err, multiraft.ErrGroupClosed),
		Stateless:  errors.Is(s.Err, multiraft.ErrNoState),
		Settled:    s.SteadyTicks > h.electionsUntilStable()*h.cfg.ElectionTicks(),
	}, here
}

var _ steward.ReplicaAsker = stewardHost{}

// ServesAt returns nil if the node at answers that its replica of a group is in service. The
// steward finds this method by a type assertion, and asks before it lets a node empty its disk.
func (h stewardHost) ServesAt(ctx context.Context, at NodeID, id GroupID) error {
	_, err := positionService.Call(ctx, h.calls, at, id)
	return err
}

// stableLeaderElections is how long a leader must have led, in election timeouts, before the
// steward asks it to hand over to the group's preferred leader. So leaderships move slowly, and
// never during an election.
const stableLeaderElections = 3

// startingElections is how long a node counts as starting, in election timeouts. See
// electionsUntilStable.
const startingElections = 10

// electionsUntilStable returns how long a leader must have led before it is asked to hand over, in
// election timeouts. That is stableLeaderElections, or 1 while a large cluster starts.
//
// When a whole cluster stops, the node that stops first misses the last entries. After the start it
// therefore loses the first elections, even in the groups that prefer it as their leader. Those
// groups are healthy, so their leaders may hand over early. One election timeout is enough for a
// leader to learn which followers answer.
func (h stewardHost) electionsUntilStable() int {
	if placement.Large(h.View()) && time.Since(h.engineStartedAt) < startingElections*h.cfg.ElectionTimeout {
		return 1
	}
	return stableLeaderElections
}

// Create creates this node's replica of g, unless it exists. The new log begins with g.Origin, the
// group's first membership.
func (h stewardHost) Create(ctx context.Context, g *catalog.Group) error {
	// An earlier call may have timed out while its work goes on. The group must not get a second
	// machine then.
	if has, err := h.engine.HasGroup(g.ID); has || err != nil {
		return err
	}
	c, err := h.machines.NewReplicaConfig(g)
	if err != nil {
		return err
	}
	return h.engine.CreateGroup(ctx, c, g.Origin)
}

// Remove stops this node's replica of g, deletes its log, and drops what the host has recorded
// about the replica.
func (h stewardHost) Remove(ctx context.Context, g GroupID) error {
	s, here := h.engine.GroupStatus(g)
	if err := h.engine.RemoveGroup(ctx, g); err != nil {
		return err
	}
	if _, hasFiles := h.formerFiles.LoadAndDelete(g); hasFiles && !here {
		h.dir.Sweeper().RemoveFormerFiles(g)
	}
	h.machines.Forget(g)
	// The limit that Group.LimitLeaders has set is kept for as long as the group exists.
	if h.dir.Group(g).Deleted {
		h.allowedLeaders.Delete(g)
	}
	// Release the ownership of the machine's state only if the engine has certainly closed the
	// machine, which removes that state. If there was no replica, or it had failed, there may have
	// been no machine to close, and the state may still be there. ErrGroupClosed is not such a
	// failure: it marks a group that was shut down in order to be deleted.
	if !here || (s.Err != nil && !errors.Is(s.Err, multiraft.ErrGroupClosed)) {
		return nil
	}
	return machinestate.OwnershipIn(h.cfg.Dir).Forget(g)
}

// Change proposes a change of g's members.
func (h stewardHost) Change(ctx context.Context, g GroupID, set wire.ChangeSet) error {
	// If the change leaves a referable group with one voter, first verify that voter's state, while
	// peers can still repair it. guard.Do turns a panic in the keyspace into an error.
	err := h.guard.Do(g, "a change of its members", func() error {
		return h.repairer.PrepareLastVoter(ctx, g, set)
	})
	if err != nil {
		return err
	}
	return h.engine.Change(ctx, g, set)
}

func (h stewardHost) Barrier(ctx context.Context, g GroupID) error {
	_, err := h.engine.Barrier(ctx, g)
	return err
}

// Transfer hands the leadership of g to the node "to". If no replica of g is in service here, it
// forwards the request to a member.
func (h stewardHost) Transfer(ctx context.Context, g GroupID, to NodeID) error {
	if group := h.Group(g); !group.inService() {
		_, err := tryOtherMembers(group, func(at NodeID) (struct{}, error) {
			return struct{}{}, h.engine.TransferLeaderAt(ctx, at, g, to)
		})
		// If the members do not know the group, it may only be moving. confirmUnknown then makes
		// the error retryable.
		return group.confirmUnknown(ctx, err)
	}
	return h.engine.TransferLeader(ctx, g, to)
}

// Knows returns an error unless this node can import a group of that kind. Knows, Stage and Make
// implement steward.Importer.
func (h stewardHost) Knows(kind string) error {
	_, err := h.cfg.KindOf(kind)
	if h.cfg.IsKeyspace(kind) {
		return errors.New("a keyspace needs a name: create or import it as a keyspace")
	}
	return err
}

// Stage reads an export and stages its state, with this node as the only member.
func (h stewardHost) Stage(ctx context.Context, r io.Reader) (steward.Staged, error) {
	r, err := h.machines.CheckImportVersion(r)
	if err != nil {
		return nil, err
	}
	return h.snapshotStore.Stage(ctx, r, wire.Membership{Voters: []NodeID{h.NodeID()}})
}

// Make creates this node's replica of the group that i imports, from a staged state.
func (h stewardHost) Make(ctx context.Context, i *catalog.Import, state steward.Staged) error {
	c, err := h.machines.NewReplicaConfig(&catalog.Group{ID: i.ID, Kind: i.Kind})
	if err != nil {
		return err
	}
	if c.Fault != nil {
		return &Error{
			Code:   wire.CodeBadRequest,
			Group:  i.ID,
			Cause:  c.Fault,
			Detail: "its state machine could not be created",
		}
	}

	if _, can := c.Machine.(machines.Snapshotter); !can {
		return &Error{
			Code:   wire.CodeBadRequest,
			Group:  i.ID,
			Detail: "its state machine cannot load a state: implement Snapshotter to import",
		}
	}

	// Adopt installs the state as the group's snapshot. LayGroup creates a log that begins after
	// the snapshot. CreateGroup starts the replica, which restores the snapshot.
	s, err := state.Adopt(i.ID)
	if err == nil {
		err = h.engine.LayGroup(ctx, i.ID, s)
	}
	if err == nil {
		err = h.engine.CreateGroup(ctx, c, s.Membership)
	}
	if made, _ := h.engine.GroupStatus(i.ID); err == nil && made.Err != nil {
		err = &Error{
			Code:   wire.CodeBadRequest,
			Group:  i.ID,
			Cause:  made.Err,
			Detail: "its state machine rejects this state",
		}
	}
	return err
}

// keyspaceHost returns the value for steward.Config.Keyspaces, which is nil if this node hosts no
// keyspaces.
func (h *Host) keyspaceHost() steward.KeyspaceHost {
	if h.cfg.Keyspaces == nil {
		return nil
	}
	return stewardHost{h}
}

// HostsKeyspaces reports whether node n is known to support keyspaces. HostsKeyspaces and the
// methods below implement steward.KeyspaceHost.
//
// The answer comes from n's profile, the list of capabilities that n sent when it last connected,
// even if n is down now. n cannot have gone back to a version without keyspaces, because such a
// version refuses n's data directory. So the profile is valid as long as n has the same data
// directory, which the generation identifies. n.Generation is 0 if n has not registered a directory
// yet, and any profile is accepted then.
func (h stewardHost) HostsKeyspaces(n catalog.Node) bool {
	profile, generation := h.transport.Profile(n.ID)
	return profile.Keyspaces && (n.Generation == 0 || n.Generation == generation)
}

// firstLeaderElections is how many election timeouts a first election may take if the preferred
// leader is down.
const firstLeaderElections = 3

// AwaitLeader waits until a new group has a leader, or for firstLeaderElections election timeouts.
func (h stewardHost) AwaitLeader(ctx context.Context, id GroupID) {
	ctx, cancel := context.WithTimeout(ctx, firstLeaderElections*h.cfg.ElectionTimeout)
	defer cancel()
	// Wait for the local replica first. Otherwise it might be created just after AwaitLeader has
	// returned, and requests would then go to a replica that does not know the leader yet.
	if g := h.Group(id); g.awaitReplica(ctx) == nil {
		_, _ = g.WaitLeader(ctx) // a lack of a leader shows in the caller's next request
	}
}

// StageState is like Stage, but reads a machine's bare state instead of an export.
func (h stewardHost) StageState(ctx context.Context, state io.Reader) (steward.Staged, error) {
	return h.snapshotStore.StageState(ctx, state, wire.Membership{Voters: []NodeID{h.NodeID()}})
}

// Summary reads the figures of a keyspace linearizably.
func (h stewardHost) Summary(ctx context.Context, id GroupID) (mvccwire.Summary, error) {
	return hooks.ReadSummary(ctx, h.Group(id))
}

// SetQuota proposes a new quota to a keyspace, provided that the voters' logs have space for the
// command (AdmitEntry).
func (h stewardHost) SetQuota(ctx context.Context, id GroupID, bytes int64) error {
	if err := h.keyspaces.AdmitEntry(ctx, id); err != nil {
		return err
	}
	return hooks.SetQuota(ctx, hooks.PastSeal(h.Group(id), h.View), bytes)
}

func (h stewardHost) DeleteGroup(ctx context.Context, id GroupID, force bool) error {
	return h.keyspaces.DeleteGroup(ctx, id, force)
}

func (h stewardHost) ReusesNames() bool { return h.keyspaces.ReusesNames() }
func (h stewardHost) Hosts() []string   { return h.keyspaces.Hosts() }

// loadService names the call with which the leader of group 0 asks a node for its load. Its handler
// is steward.Steward.ServeWeighing.
const loadService = "flotilla.weigh"

// hostGauge implements steward.Gauge. It measures this node's load, which consists of requests and
// of disk space. The leader of group 0 collects the loads of all nodes, and moves replicas and
// leaderships if they are uneven.
type hostGauge struct{ *Host }

// TakeWork returns how many requests each group has had at this node since the last call.
func (h hostGauge) TakeWork() map[GroupID]int64 { return h.engine.TakeWork() }

// Room returns by how many bytes this node's files may still grow, and the size of each replica. A
// keyspace's machine reports its own size. For any other group except group 0, the size is that of
// its newest snapshot.
func (h hostGauge) Room() (freeBytes int64, sizes map[GroupID]int64, err error) {
	freeBytes, sizes, err = h.keyspaces.Room()
	if err != nil {
		return 0, nil, err
	}
	// A machine with StateSize may have no snapshot file, but only a reference.
	for id := range h.machines.SizedGroups {
		if _, source := h.snapshotStore.Referred(id); source != nil {
			sizes[id] = source.Size()
		}
	}
	for _, id := range h.dir.Snapshots.Groups() {
		if _, known := sizes[id]; !known && id != 0 {
			_, sizes[id], _ = h.snapshotStore.Newest(id)
		}
	}
	return freeBytes, sizes, nil
}

// Ask sends an encoded request for the load to the given node, and returns that node's reply.
func (h hostGauge) Ask(ctx context.Context, node NodeID, request []byte) ([]byte, error) {
	return h.Call(ctx, node, loadService, request)
}

// Relieved logs the moves that this node has proposed in order to balance the load. r counts them
// by their reason.
func (h hostGauge) Relieved(r placement.Relief) {
	h.log.Info("moving replicas and leaders to balance the load",
		"replicas_for_room", r.ForRoom, "replicas_for_work", r.ForWork,
		"replicas_for_bytes", r.ForBytes, "leaders_for_work", r.Leaders)
}
