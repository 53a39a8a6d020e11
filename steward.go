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

// incarnations is steward.Config.Incarnations.
func (h *Host) incarnations() map[NodeID]wire.Incarnation {
	up := map[NodeID]wire.Incarnation{}
	for _, p := range h.transport.Peers() {
		if p.Connected {
			up[p.ID] = p.Incarnation
		}
	}
	return up
}

// stewardHost is the node as the steward sees it. The steward decides what to do, and knows neither
// the engine nor files, so that the simulator can run it too. This adapter implements its
// interfaces: steward.Engine, steward.Importer and steward.KeyspaceHost.
type stewardHost struct{ *Host }

func (h stewardHost) Held() []GroupID {
	ids := h.snapshotFiles.Groups()
	for _, s := range h.engine.Status() {
		ids = append(ids, s.ID)
	}
	return ids
}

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

// electionsUntilStable returns stableLeaderElections, or 1 while a large cluster starts. The node
// that stopped first has missed the last entries, so after the start it loses the first elections
// of the groups that prefer it. Those groups are healthy, and their leaders may hand over early.
// One election timeout is enough for a leader to learn which followers answer.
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

// newReplicaConfig returns the configuration of a new replica. If a Durable machine still has the
// state of an earlier replica, it is closed and created again, because that state is useless
// without its log. A machine with any other state is refused by takeOwnership.
func (h stewardHost) newReplicaConfig(g *catalog.Group) (multiraft.GroupConfig, error) {
	_, hasLog := h.store.State(g.ID)
	if !hasLog {
		if err := h.checker.ResetReplica(g.ID); err != nil {
			return multiraft.GroupConfig{}, fmt.Errorf("create a replica of group %d: %w", g.ID, err)
		}
	}

	c := h.groupConfig(g)
	// The machine has state but there is no log, so the state is an earlier replica's. Close
	// removes it.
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

// Knows implements steward.Importer, as do the methods below: what Admin.ImportGroup needs of
// this node.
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

// keyspaceHost returns steward.Config.Keyspaces.
func (h *Host) keyspaceHost() steward.KeyspaceHost {
	if !h.cfg.Keyspaces {
		return nil
	}
	return stewardHost{h}
}

// HostsKeyspaces implements steward.KeyspaceHost, as do the methods below. What a node has
// advertised stays true while it is down, because a version without keyspaces refuses its data
// directory from then on.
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
	// Wait for the local replica first. If it were created later, it would not know the leader
	// immediately.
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
