package flotilla

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/catalog/steward"
	"flotilla/internal/cluster/closing"
	"flotilla/internal/node/hooks"
	"flotilla/internal/replica/machinestate"
	"flotilla/internal/replica/repair"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// newSteward creates the node's steward, which creates and destroys replicas and changes
// memberships to match the catalog. It also registers the services that go with it.
func (h *Host) newSteward() *steward.Steward {
	h.changed = h.engine.Follow()
	closer := &closing.Closer{
		Heartbeat:       h.cfg.Heartbeat,
		ElectionTimeout: h.cfg.ElectionTimeout,
		Engine:          h.engine,
		Peers:           h.calls,
		View:            h.catalog.View,
	}
	closer.Serve(h.calls)
	s := steward.New(steward.Config{
		Self:          h.identity.NodeID,
		Engine:        stewardHost{h},
		Meta:          h.meta,
		Peers:         h.connected,
		Administrable: h.fence.Administrable,
		Base:          h.joinerLogBase,
		TLS:           h.tls,
		Replace:       h.replaceDisk,
		Authority:     h.loadCA,
		Imports:       stewardHost{h},
		Events:        h.stepEvent,
		Silence:       h.cfg.ElectionTimeout,
		Keyspaces:     h.keyspaceHost(),
		EtcdFiles:     h.cfg.EtcdFiles,
		Close:         h.afterBackup(closer.Close),
		AdmitKeyspace: h.keyspaces.AdmitKeyspace,
		Full:          h.keyspaces.FullNodes,
		Overdue:       h.logOverdue,
		Raised:        h.logRaised,
		Upgraded:      func(n catalog.Node) bool { return h.profileOf(n).Upgraded },
		TopLevel: func(n catalog.Node) catalog.Level {
			return catalog.Level(h.profileOf(n).Level)
		},
		Incarnations: h.incarnations,
		StageState:   stewardHost{h}.StageState,
		Gauge:        hostGauge{h},
		NodeOfSerial: h.transport.NodeOfSerial,
	})
	h.Handle(loadService, s.ServeWeighing)
	initialService.Serve(h.calls, h.serveInitial)
	return s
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
// should have and how their memberships should change. It knows neither the engine nor files, so
// that the simulator can run it too. stewardHost carries its decisions out, through three
// interfaces whose declarations describe the methods:
//
//   - steward.Engine lists, creates and removes replicas, and changes members and leaders.
//   - steward.Importer makes a new group from an exported state.
//   - steward.KeyspaceHost has what only keyspaces need.
//
// A replica consists of a Raft log and a state machine. A Durable machine keeps its state in files
// of its own, which the engine does not manage. It must remove them in Close when its replica ends.
// The node records for which groups it has written such state and so may erase it. That record is
// called the ownership (machinestate.Ownership).
type stewardHost struct{ *Host }

// Held returns the groups that have a snapshot or a replica on this node.
func (h stewardHost) Held() []GroupID {
	ids := h.snapshotFiles.Groups()
	for _, s := range h.engine.Status() {
		ids = append(ids, s.ID)
	}
	return ids
}

// Changed returns the groups whose replica has changed since the last call.
func (h stewardHost) Changed() []GroupID { return h.changed.Take() }

func (h stewardHost) HasSnapshot(id GroupID) bool {
	_, has := h.snapshotFiles.Newest(id)
	return has
}

func (h stewardHost) Replica(id GroupID) (steward.Replica, bool) {
	s, here := h.engine.GroupStatus(id)
	return steward.Replica{
		Group:      s.ID,
		Leads:      s.Leader == h.identity.NodeID,
		Members:    s.Members,
		Out:        s.Err != nil,
		Damaged:    s.Err != nil && repair.Damaged(s.Err),
		Refusing:   s.Refusing,
		Unfit:      slices.Concat(s.Unfit, h.barredLeaders(s)),
		Behind:     s.Behind,
		Leaderless: s.Leader == wire.NoNode,
		Closed:     errors.Is(s.Err, multiraft.ErrGroupClosed),
		Stateless:  errors.Is(s.Err, multiraft.ErrNoState),
		Settled:    s.SteadyTicks > h.electionsUntilStable()*h.cfg.electionTicks(),
	}, here
}

// stableLeaderElections is how long a leader must have led, in election timeouts, before it is
// asked to hand over. So leaderships follow preferences slowly, and never during an election.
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
	if placement.Large(h.catalog.View()) && time.Since(h.began) < startingElections*h.cfg.ElectionTimeout {
		return 1
	}
	return stableLeaderElections
}

// Create implements steward.Engine.
func (h stewardHost) Create(ctx context.Context, g *catalog.Group) error {
	// An earlier call may have timed out while its work goes on. The group must not get a second
	// machine then.
	if has, err := h.engine.HasGroup(g.ID); has || err != nil {
		return err
	}
	c, err := h.newReplicaConfig(g)
	if err != nil {
		return err
	}
	return h.engine.CreateGroup(ctx, c, g.Origin)
}

// newReplicaConfig returns the configuration of a new replica, which includes a new state machine.
//
// A Durable machine may still have the state of an earlier replica of the group. That state is
// useless without its log, so the machine is closed, which removes the state, and created again.
// State that this node does not own is never removed that way: groupConfig refuses such a machine
// (takeOwnership).
func (h stewardHost) newReplicaConfig(g *catalog.Group) (multiraft.GroupConfig, error) {
	_, hasLog := h.store.State(g.ID)
	if !hasLog {
		if err := h.checker.ResetReplica(g.ID); err != nil {
			return multiraft.GroupConfig{}, fmt.Errorf("create a replica of group %d: %w", g.ID, err)
		}
	}

	c := h.groupConfig(g)
	// c.Applied is the log index that the machine's stored state has reached. If there is such
	// state but no log, the state is an earlier replica's.
	if !hasLog && c.Applied > 0 {
		if m, ok := c.Machine.(io.Closer); ok {
			if err := h.callMachine(g.ID, "Close", m.Close); err != nil {
				return c, fmt.Errorf("create a replica of group %d: remove its machine's state from an earlier replica: %w",
					g.ID, err)
			}
			c = h.groupConfig(g)
		}
		if c.Applied > 0 {
			return c, fmt.Errorf(
				"create a replica of group %d: its machine has kept the state at %d of an earlier one, whose log is gone: remove that, "+
					"and have Close remove it when a replica ends",
				g.ID,
				c.Applied,
			)
		}
	}
	return c, nil
}

func (h stewardHost) Remove(ctx context.Context, g GroupID) error {
	s, here := h.engine.GroupStatus(g)
	if err := h.engine.RemoveGroup(ctx, g); err != nil {
		return err
	}
	h.machineUsers.remove(g)
	if h.catalogGroup(g).Deleted {
		h.allowedLeaders.Delete(g)
	}
	// Release the ownership of the machine's state only if the engine has surely closed the
	// machine, which removes that state. If there was no replica, or it had failed, there may have
	// been no machine to close, and the state may still be there.
	if !here || s.Err != nil && !errors.Is(s.Err, multiraft.ErrGroupClosed) {
		return nil
	}
	return machinestate.OwnershipIn(h.cfg.Dir).Release(g)
}

func (h stewardHost) Change(ctx context.Context, g GroupID, set wire.ChangeSet) error {
	// If the change leaves a keyspace with a single voter, first verify that voter's state, while
	// peers can still repair it.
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

// Transfer implements steward.Engine. If no replica serves here, it forwards the request to
// a member.
func (h stewardHost) Transfer(ctx context.Context, g GroupID, to NodeID) error {
	if group := h.Group(g); !group.inService() {
		_, err := tryOtherMembers(group, func(at NodeID) (struct{}, error) {
			return struct{}{}, h.engine.TransferLeaderAt(ctx, at, g, to)
		})
		return group.confirmUnknown(ctx, err)
	}
	return h.engine.TransferLeader(ctx, g, to)
}

// Knows returns an error unless this node can import a group of that kind. Knows, Stage and Make
// implement steward.Importer.
func (h stewardHost) Knows(kind string) error {
	_, err := h.cfg.kind(kind)
	if h.cfg.isKeyspace(kind) {
		return errors.New("a keyspace needs a name: create or import it as a keyspace")
	}
	return err
}

func (h stewardHost) Stage(ctx context.Context, r io.Reader) (steward.Staged, error) {
	return h.snapshotStore.Stage(ctx, r, wire.Membership{Voters: []NodeID{h.identity.NodeID}})
}

func (h stewardHost) Make(ctx context.Context, i *catalog.Import, state steward.Staged) error {
	c, err := h.newReplicaConfig(&catalog.Group{ID: i.ID, Kind: i.Kind})
	if err != nil {
		return err
	}
	if c.Fault != nil {
		return &Error{
			Code:   CodeBadRequest,
			Group:  i.ID,
			Cause:  c.Fault,
			Detail: "its state machine could not be created",
		}
	}

	if _, can := c.Machine.(Snapshotter); !can {
		return &Error{
			Code:   CodeBadRequest,
			Group:  i.ID,
			Detail: "its state machine cannot load a state: implement Snapshotter to import",
		}
	}

	// Install the state as the group's snapshot, create a log that begins after it, and start the
	// replica, which restores the snapshot.
	s, err := state.Adopt(i.ID)
	if err == nil {
		err = h.engine.LayGroup(ctx, i.ID, s)
	}
	if err == nil {
		err = h.engine.CreateGroup(ctx, c, s.Membership)
	}
	if made, _ := h.engine.GroupStatus(i.ID); err == nil && made.Err != nil {
		err = &Error{
			Code:   CodeBadRequest,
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
	if !h.cfg.Keyspaces {
		return nil
	}
	return stewardHost{h}
}

// HostsKeyspaces reports whether node n is known to support keyspaces. HostsKeyspaces and the
// methods below implement steward.KeyspaceHost.
//
// The answer comes from the profile that n has last advertised, even if n is down. n cannot have
// gone back to a version without keyspaces, because such a version refuses n's data directory. So
// the profile holds as long as it stems from that directory, which the generation identifies.
func (h stewardHost) HostsKeyspaces(n catalog.Node) bool {
	profile, generation := h.transport.Profile(n.ID)
	return profile.Keyspaces && (n.Generation == 0 || n.Generation == generation)
}

// firstLeaderElections is how many election timeouts a first election may take if the preferred
// leader is down.
const firstLeaderElections = 3

func (h stewardHost) AwaitLeader(ctx context.Context, id GroupID) {
	ctx, cancel := context.WithTimeout(ctx, firstLeaderElections*h.cfg.ElectionTimeout)
	defer cancel()
	// Wait for the local replica first. If it were created only after this call, requests would go
	// to a replica that does not know the leader yet.
	if g := h.Group(id); g.awaitReplica(ctx) == nil {
		_, _ = g.WaitLeader(ctx) // the next request reports what is wrong
	}
}

func (h stewardHost) StageState(ctx context.Context, state io.Reader) (steward.Staged, error) {
	return h.snapshotStore.StageState(ctx, state, wire.Membership{Voters: []NodeID{h.identity.NodeID}})
}

func (h stewardHost) SetQuota(ctx context.Context, id GroupID, bytes int64) error {
	h.AwaitLeader(ctx, id)
	if err := h.keyspaces.AdmitEntry(ctx, id); err != nil {
		return err
	}
	return hooks.SetQuota(ctx, h.Group(id), bytes)
}

// afterBackup wraps closeGroup, so that a group is closed only after the continuous backup has
// saved its latest writes.
func (h *Host) afterBackup(closeGroup func(context.Context, GroupID) error) func(context.Context, GroupID) error {
	return func(ctx context.Context, id GroupID) error {
		if err := h.keyspaces.BeforeDelete(ctx, id); err != nil {
			return err
		}
		return closeGroup(ctx, id)
	}
}
