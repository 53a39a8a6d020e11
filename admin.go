package flotilla

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/catalog/steward"
	"flotilla/internal/upgrade"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// Admin changes the nodes, groups and keyspaces of a cluster. For its methods, run: go doc flotilla/catalog/steward Admin.
type Admin = steward.Admin

// How a node is removed by Admin.RemoveNode.
const (
	Gently = steward.Gently
	Force  = steward.Force
)

// Admin returns the handle for administering the cluster through this node.
func (h *Host) Admin() *Admin { return h.steward.Admin() }

func (h *Host) newSteward() *steward.Steward {
	h.changed = h.engine.Follow()
	h.calls.Handle(closeService, h.serveClose)
	h.Handle(upgrade.Service, h.serveUpgrade)
	return steward.New(steward.Config{
		Self: h.identity.NodeID, Engine: loop{h}, Meta: h.meta, Peers: h.connected, Administrable: h.fence.Administrable,
		Base: h.base, TLS: h.tls, Replace: h.replaceDisk, Authority: h.authority, Imports: loop{h}, Events: h.stepEvent,
		Silence: h.cfg.ElectionTimeout, Keyspaces: h.keyspaceHost(), EtcdFiles: h.cfg.EtcdFiles,
		Close: h.closeGroup, AdmitKeyspace: h.admitKeyspace, Upgraded: h.saysUpgraded,
	})
}

// loop is the engine as the steward sees it.
type loop struct{ *Host }

func (l loop) Held() []GroupID {
	ids := l.snapshots.Groups()
	for _, s := range l.engine.Status() {
		ids = append(ids, s.ID)
	}
	return ids
}

func (l loop) Changed() []GroupID { return l.changed.Take() }

func (l loop) HasSnapshot(id GroupID) bool {
	_, has := l.snapshots.Newest(id)
	return has
}

func (l loop) Replica(id GroupID) (steward.Replica, bool) {
	s, here := l.engine.GroupStatus(id)
	return steward.Replica{
		Group: s.ID, Leads: s.Leader == l.identity.NodeID, Members: s.Members, Out: s.Err != nil, Damaged: s.Err != nil && damaged(s.Err), Refusing: s.Refusing,
		Unfit: s.Unfit, Leaderless: s.Leader == wire.NoNode, Closed: errors.Is(s.Err, multiraft.ErrGroupClosed),
		Settled: s.SteadyTicks > l.electionsToSettle()*int(l.cfg.ElectionTimeout/l.cfg.Heartbeat),
	}, here
}

// settledElections is for how many election timeouts a leader must have led before it is asked to hand over: leaderships follow
// preferences slowly, and never during an election.
const settledElections = 3

// startingElections is for how many election timeouts after its start a node takes new leaders for the result of that start.
const startingElections = 10

// electionsToSettle is settledElections, or 1 while a large cluster starts. A node that stops first misses the last entries, so it
// loses the first elections of the groups that prefer it. Those groups are healthy, and their leaders may hand over early.
// One election timeout is enough for a leader to learn which followers answer.
func (l loop) electionsToSettle() int {
	if placement.Large(l.catalog.View()) && time.Since(l.began) < startingElections*l.cfg.ElectionTimeout {
		return 1
	}
	return settledElections
}

// Create implements steward.Engine.
func (l loop) Create(ctx context.Context, g *catalog.Group) error {
	// An earlier call may have timed out while its work goes on. The group must not get a second machine then.
	if has, err := l.engine.HasGroup(g.ID); has || err != nil {
		return err
	}
	c, err := l.fresh(g)
	if err != nil {
		return err
	}
	return l.engine.CreateGroup(ctx, c, g.Origin)
}

// fresh returns the configuration of a new replica. If a Durable machine still has the state of an earlier replica, it is closed
// and made again, because that state is useless without its log.
func (l loop) fresh(g *catalog.Group) (multiraft.GroupConfig, error) {
	c := l.groupConfig(g)
	if _, held := l.store.State(g.ID); !held && c.Applied > 0 {
		if m, ok := c.Machine.(io.Closer); ok {
			if err := l.callMachine(g.ID, "Close", m.Close); err != nil {
				return c, fmt.Errorf("make a replica of group %d: take away what its machine has kept of an earlier one: %w", g.ID, err)
			}
			c = l.groupConfig(g)
		}
		if c.Applied > 0 {
			return c, fmt.Errorf("make a replica of group %d: its machine has kept the state at %d of an earlier one, whose log is gone: remove that, "+
				"and have Close remove it when a replica ends", g.ID, c.Applied)
		}
	}
	return c, nil
}

func (l loop) Remove(ctx context.Context, g GroupID) error { return l.engine.RemoveGroup(ctx, g) }

func (l loop) Change(ctx context.Context, g GroupID, set wire.ChangeSet) error {
	return l.engine.Change(ctx, g, set)
}

func (l loop) Barrier(ctx context.Context, g GroupID) error {
	_, err := l.engine.Barrier(ctx, g)
	return err
}

// Transfer implements steward.Engine. If no replica serves here, it forwards the request to a member.
func (l loop) Transfer(ctx context.Context, g GroupID, to NodeID) error {
	if group := l.Group(g); !group.inService() {
		_, err := elsewhere(group, func(at NodeID) (struct{}, error) { return struct{}{}, l.engine.TransferLeaderAt(ctx, at, g, to) })
		return group.confirmUnknown(ctx, err)
	}
	return l.engine.TransferLeader(ctx, g, to)
}

// connected returns the peers that are connected, with the generation each came with.
func (h *Host) connected() map[NodeID]wire.Generation {
	up := map[NodeID]wire.Generation{}
	for _, p := range h.transport.Peers() {
		if p.Connected {
			up[p.ID] = p.Generation
		}
	}
	return up
}

// metadata is group 0's state machine. It wraps the catalog and reacts to its changes. One goroutine at a time calls Apply; any
// may call generation.
type metadata struct{ host *Host }

var _ Durable = (*metadata)(nil)

// Apply implements StateMachine. The catalog commits first, so the fence and the transport follow only durable changes.
func (m *metadata) Apply(batch []Command) ([][]byte, error) {
	cmds := make([]catalog.Command, len(batch))
	for i, c := range batch {
		cmds[i] = catalog.Command{Index: c.Index, Term: c.Term, Data: c.Data}
	}
	before := m.host.catalog.View()
	results, err := m.host.catalog.Apply(batch[len(batch)-1].Index, cmds)
	if err != nil {
		return nil, err
	}
	m.moved(before)
	return results, nil
}

// Applied implements Durable.
func (m *metadata) Applied() Index { return m.host.catalog.View().Applied }

// Freeze implements Snapshotter. It needs no flush, because the catalog publishes a view only after its commit.
func (m *metadata) Freeze() (Frozen, error) { return frozenMetadata{m.host.catalog.View()}, nil }

type frozenMetadata struct{ *catalog.View }

func (f frozenMetadata) WriteTo(w io.Writer) (int64, error) { return f.WriteState(w) }

func (f frozenMetadata) Close() error { return nil }

// Restore implements Snapshotter, in one transaction as Apply.
func (m *metadata) Restore(at Index, state io.Reader) error {
	before := m.host.catalog.View()
	if err := m.host.catalog.Restore(at, state); err != nil {
		return err
	}
	m.moved(before)
	return nil
}

// moved updates the fence, the transport, the steward and listeners after the catalog has changed.
func (m *metadata) moved(before *catalog.View) {
	now := m.host.catalog.View()
	m.host.fence.Apply(now.Epoch)
	if now.Topology.Version != before.Topology.Version || now.Routing.Version != before.Routing.Version {
		m.dialPeers()
		m.host.steward.Wake()
		m.host.views.Tell(now)
	}
	if self, _ := now.Topology.Find(m.host.identity.NodeID); self.State == catalog.NodeRemoved {
		m.host.fail(fmt.Errorf("node %d: %w", self.ID, ErrRemoved))
	}
	if now.Epoch != before.Epoch {
		m.host.log.Info("epoch rose", "epoch", now.Epoch, "term", now.EpochTerm)
	}
}

// Query implements StateMachine. It returns nothing. A caller uses it to wait until the catalog here is current, and then
// reads Host.View.
func (m *metadata) Query([]byte) ([]byte, error) { return nil, nil }

// dialPeers gives the transport the current peers and their addresses.
func (m *metadata) dialPeers() {
	for _, n := range m.host.catalog.View().Topology.Nodes {
		switch {
		case n.ID == m.host.identity.NodeID:
		case n.State == catalog.NodeRemoved:
			m.host.transport.RemovePeer(n.ID)
		default:
			m.host.transport.SetPeer(n.ID, m.host.move.Addr(n))
		}
	}
}

// generation returns the data directory that the cluster knows id by, 0 before it has registered.
func (m *metadata) generation(id NodeID) wire.Generation {
	n, _ := m.host.catalog.View().Topology.Find(id)
	return n.Generation
}

// wantsVoter says whether placement wants id to vote in group g once it has caught up.
func (m *metadata) wantsVoter(g GroupID, id NodeID) bool {
	return placement.Promotable(m.host.catalog.View(), g, id)
}

// View is the catalog as applied here.
func (m *metadata) View() *catalog.View { return m.host.catalog.View() }

// CatchUp implements steward.Meta.
func (m *metadata) CatchUp(ctx context.Context) error {
	_, err := m.host.engine.Query(ctx, wire.MetadataGroup, nil)
	return err
}

// SubmitHere implements steward.Meta.
func (m *metadata) SubmitHere(ctx context.Context, command []byte) func() error {
	wait := m.host.engine.SubmitHere(ctx, wire.MetadataGroup, command)
	return func() error { _, err := wait(); return err }
}

// ProposeMeta proposes a command to group 0 and returns its result once it is applied here. If the command is committed and the
// wait fails, the error is CodeUnknownOutcome: any other code would claim that nothing was done.
func (m *metadata) ProposeMeta(ctx context.Context, command []byte) ([]byte, error) {
	meta := m.host.Group(wire.MetadataGroup)
	result, err := meta.Propose(ctx, command)
	if err != nil {
		return nil, err
	}
	if err := meta.Wait(ctx, result.Index); err != nil {
		return nil, &wire.Error{Code: wire.CodeUnknownOutcome, Group: wire.MetadataGroup, Cause: err, Detail: "agreed on, but this node has not got so far"}
	}
	return result.Value, nil
}
