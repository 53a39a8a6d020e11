package host

import (
	"context"
	"errors"
	"fmt"
	"io"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/host/machines"
	"flotilla/internal/host/nodelog"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// metadata is group 0's state machine. The state itself is in the catalog, which lists the
// cluster's nodes, groups and routes. metadata passes commands and snapshots to the catalog, and
// after each change updates the parts of the Host that depend on it:
//
//   - the epoch fence, which refuses messages from nodes whose epoch is behind;
//   - the transport, which dials the other nodes;
//   - the steward, which makes this node's replicas match the catalog;
//   - the listeners of Host.Topology.
//
// It also implements steward.Meta, through which the steward reads the catalog and proposes
// changes. One goroutine at a time calls Apply; any may call generation.
type metadata struct{ host *Host }

var _ machines.Durable = (*metadata)(nil)

// Apply implements StateMachine. It commits the commands to the catalog's file before it calls
// onChange, so the epoch fence and the transport act only on durable changes.
func (m *metadata) Apply(batch []Command) ([][]byte, error) {
	cmds := make([]catalog.Command, len(batch))
	for i, c := range batch {
		cmds[i] = catalog.Command{Index: c.Index, Term: c.Term, Data: c.Data}
	}
	before := m.host.View()
	results, err := m.host.dir.Catalog.Apply(batch[len(batch)-1].Index, cmds)
	if err != nil {
		return nil, m.failIfHalted(err)
	}
	m.onChange(before)
	return results, nil
}

// Applied implements Durable.
func (m *metadata) Applied() Index { return m.host.View().Applied }

// Freeze implements Snapshotter. It needs no flush, because a view of the catalog is immutable, and
// is published only after it is on disk.
func (m *metadata) Freeze() (Frozen, error) { return frozenMetadata{m.host.View()}, nil }

// frozenMetadata presents a view of the catalog as the content of a snapshot.
type frozenMetadata struct{ *catalog.View }

func (f frozenMetadata) WriteTo(w io.Writer) (int64, error) { return f.WriteState(w) }

func (f frozenMetadata) Close() error { return nil }

// Restore implements Snapshotter. Like Apply, it changes the catalog in one transaction.
func (m *metadata) Restore(at Index, state io.Reader) error {
	before := m.host.View()
	if err := m.host.dir.Catalog.Restore(at, state); err != nil {
		return m.failIfHalted(err)
	}
	m.onChange(before)
	return nil
}

// failIfHalted fails the node if err says that the catalog has halted after a failed commit, and
// returns err. (Despite its name, ErrFenced has nothing to do with the epoch fence.) Only a restart
// opens the catalog again, and until then the node would learn of no change to the cluster.
func (m *metadata) failIfHalted(err error) error {
	if errors.Is(err, catalog.ErrFenced) {
		m.host.fail(err)
	}
	return err
}

// onChange updates the epoch fence, the transport, the steward and listeners after the catalog has
// changed.
func (m *metadata) onChange(before *catalog.View) {
	now := m.host.View()
	m.host.epochFence.Apply(now.Epoch)
	m.host.noteMinLevel()
	if now.Topology.Version != before.Topology.Version || now.Routing.Version != before.Routing.Version {
		m.dialPeers()
		nodelog.CatalogChanged(m.host.log, before, now)
		m.host.steward.Wake()
		m.host.views.Publish(now)
	}

	if self, _ := now.Topology.Find(m.host.NodeID()); self.State == catalog.NodeRemoved {
		m.host.failWithDataGroups(fmt.Errorf("node %d: %w", self.ID, bootstrap.ErrRemoved))
	}
	if err := m.host.dir.CheckMachineVersion(); err != nil {
		m.host.failWithDataGroups(err)
	}
	// The upgrade level says which features all nodes may use. A new cluster raises it before any
	// node has registered in the catalog. That is no upgrade, so it is not logged.
	rose := now.Level() != before.Level() || now.Machine().Usable != before.Machine().Usable
	if rose && before.AnyRegistered() {
		m.host.logLevel("the cluster's upgrade level rose")
	}
	if now.Epoch != before.Epoch {
		m.host.log.Info("epoch rose", "epoch", now.Epoch, "term", now.EpochTerm)
	}
}

// Query implements StateMachine. It returns nothing. It exists for Host.CatchUp, which
// needs only the wait of a linearizable query.
func (m *metadata) Query([]byte) ([]byte, error) { return nil, nil }

// dialPeers gives the transport the current peers and their addresses. It also bans the nodes that
// a recovery from a lost quorum has declared gone.
func (m *metadata) dialPeers() {
	m.host.transport.ShutOut(m.host.View().Recovery().Gone)
	for _, n := range m.host.View().Topology.Nodes {
		switch {
		case n.ID == m.host.NodeID():
			// A node does not dial itself.
		case n.State == catalog.NodeRemoved:
			m.host.transport.RemovePeer(n.ID)
		default:
			// AddrChange.Addr returns the address in the catalog, unless the node was started with
			// a newer list of addresses.
			m.host.transport.SetPeer(n.ID, m.host.dir.AddrChange.Addr(n))
		}
	}
}

// generation returns the id of the data directory with which node id has registered in the catalog,
// or 0 if it has not registered yet.
func (m *metadata) generation(id NodeID) wire.Generation {
	n, _ := m.host.View().Topology.Find(id)
	return n.Generation
}

// wantsVoter reports whether node id, a learner of group g, is to become a voter once it has
// caught up.
func (m *metadata) wantsVoter(g GroupID, id NodeID) bool {
	return placement.Promotable(m.host.View(), g, id)
}

// View returns the catalog as this node has applied it.
func (m *metadata) View() *catalog.View { return m.host.View() }

// CatchUp waits until this node's catalog is as current as mode requires. The caller then reads
// Host.View.
func (h *Host) CatchUp(ctx context.Context, mode catalogsync.Mode) error {
	if mode == catalogsync.AnyReplica {
		_, err := h.Group(wire.MetadataGroup).Query(ctx, nil)
		return err
	}
	_, err := h.engine.Query(ctx, wire.MetadataGroup, nil)
	return h.catalogSync.TolerateNoLeader(ctx, mode, err)
}

// CatchUp implements steward.Meta. The steward serves the library's API, so it catches up in the
// mode of the caller's request.
func (m *metadata) CatchUp(ctx context.Context) error {
	return m.host.CatchUp(ctx, catalogsync.ModeOf(ctx))
}

// SubmitHere implements steward.Meta. It queues a command for group 0 without blocking, and returns
// a function that waits for the outcome. The command is not forwarded, so it fails if this node
// does not lead group 0.
func (m *metadata) SubmitHere(ctx context.Context, command []byte) func() error {
	wait := m.host.engine.SubmitHere(ctx, wire.MetadataGroup, command)
	return func() error {
		_, err := wait()
		return err
	}
}

// ProposeMeta proposes a command to group 0 and returns its result once it is applied here. If the
// command is committed and the wait fails, the error is CodeUnknownOutcome: any other code would
// claim that nothing was done.
func (m *metadata) ProposeMeta(ctx context.Context, command []byte) ([]byte, error) {
	meta := m.host.Group(wire.MetadataGroup)
	result, err := meta.Propose(ctx, command)
	if err != nil {
		return nil, err
	}
	if err := meta.Wait(ctx, result.Index); err != nil {
		return nil, &wire.Error{
			Code:   wire.CodeUnknownOutcome,
			Group:  wire.MetadataGroup,
			Cause:  err,
			Detail: "committed, but not yet applied on this node",
		}
	}
	return result.Value, nil
}

// validateMetadata checks a command before it is queued for the log of group 0. The steward may
// refuse a command only for now, with CodeNotApplied. validateMetadata returns that refusal as
// multiraft.NotYet, the type by which the Raft engine tells it from the refusal of an invalid
// command.
func (h *Host) validateMetadata(command []byte) error {
	err := h.steward.Vet(command)
	if e, ok := errors.AsType[*Error](err); ok && e.Code == wire.CodeNotApplied {
		return multiraft.NotYet(e.Detail)
	}
	return err
}
