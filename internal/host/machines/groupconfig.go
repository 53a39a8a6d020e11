package machines

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/internal/host/replica/hashcheck"
	"flotilla/internal/host/replica/repair"
	"flotilla/internal/host/steward"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/overlap"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// AddStoredGroups gives the engine every group whose log is stored here.
func (r *Registry) AddStoredGroups(engine *multiraft.Engine) error {
	r.engine = engine
	groups := r.dir.Log.Groups()
	constructors := make([]constructor, len(groups))
	overlapped := overlap.Calls[StateMachine]{
		Patience: slowConstructor,
		Limit:    max(r.dir.Config.MachineWorkers, 1),
	}
	defer overlapped.Wait()
	for i, g := range groups {
		entry := r.dir.StoredGroup(g.Group)
		constructors[i] = r.constructorOf(entry)
		// A keyspace is opened only after groupConfigWith has seen whether it is to be left closed.
		if g.Group != wire.MetadataGroup && !r.dir.Config.IsKeyspace(entry.Kind) {
			constructors[i] = overlapped.Add(constructors[i])
		}
	}

	for i, g := range groups {
		c := r.groupConfigWith(r.dir.StoredGroup(g.Group), constructors[i])
		// c.Fault says why the group's machine was refused. If using the machine would lose data, a
		// node that has never taken part in the cluster fails to open. The exception is
		// errMayBeOwn: the node may be a member that has lost its data directory, and the state in
		// the machine may be its own. Only its peers can tell it that, so it must start.
		if risksDataLoss(c.Fault) && !errors.Is(c.Fault, errMayBeOwn) && r.dir.NeverParticipated() {
			return c.Fault
		}
		if err := engine.AddGroup(c); err != nil {
			return fmt.Errorf("add group %d: %w", g.Group, err)
		}
	}
	return nil
}

// NewReplicaConfig returns the configuration of a new replica, which includes a new state machine.
//
// A Durable machine may still have the state of an earlier replica of the group. That state is
// useless without its log, so the machine is closed, which removes the state, and created again.
// State that this node does not own is never removed that way: groupConfig refuses such a machine
// (takeOwnership).
func (r *Registry) NewReplicaConfig(g *catalog.Group) (multiraft.GroupConfig, error) {
	_, hasLog := r.dir.Log.State(g.ID)
	if !hasLog {
		// The replica begins afresh. Set aside the files in its place that are no earlier
		// replica's, and forget what hash checks have found about an earlier one.
		if err := errors.Join(r.dir.Sweeper().MakeWay(g.ID), r.env.Checker.ResetReplica(g.ID)); err != nil {
			return multiraft.GroupConfig{}, fmt.Errorf("create a replica of group %d: %w", g.ID, err)
		}
	}

	c := r.GroupConfig(g)
	// c.Applied is the log index that the machine's stored state has reached. If there is such
	// state but no log, the state is an earlier replica's.
	if hasLog || c.Applied == 0 {
		return c, nil
	}

	if m, ok := c.Machine.(io.Closer); ok {
		if err := r.callMachine(g.ID, "Close", m.Close); err != nil {
			return c, fmt.Errorf("create a replica of group %d: remove its machine's state from an earlier replica: %w",
				g.ID, err)
		}
		c = r.GroupConfig(g)
	}
	if c.Applied > 0 {
		return c, fmt.Errorf(
			"create a replica of group %d: its machine has kept the state at %d of an earlier replica, "+
				"whose log is gone: remove that, and have Close remove it when a replica ends",
			g.ID,
			c.Applied,
		)
	}
	return c, nil
}

// GroupConfig returns the configuration with which the engine runs the local replica of g. Group 0
// gets the catalog's machine (r.env.Metadata), and any other group a new machine. If the result has
// Fault set, the replica starts out of service.
//
// In the result, Since is the log index at which this node became a member. Restored is the record
// of the machine's last Restore. Campaign makes the replica stand for election immediately. Vet
// checks each command before it is proposed.
func (r *Registry) GroupConfig(g *catalog.Group) multiraft.GroupConfig {
	return r.groupConfigWith(g, r.constructorOf(g))
}

// groupConfigWith is groupConfig with the machine that construct returns.
func (r *Registry) groupConfigWith(g *catalog.Group, construct constructor) multiraft.GroupConfig {
	if g.Deleted {
		return r.deletedGroupConfig(g.ID, construct)
	}
	c := multiraft.GroupConfig{
		ID:       g.ID,
		Since:    g.ReplicaSince(r.dir.Identity.NodeID),
		Restored: r.restores.Of(g.ID),
	}
	c.Campaign = placement.FirstLeader(r.dir.Catalog.View(), g) == r.dir.Identity.NodeID
	if g.ID == wire.MetadataGroup {
		c.Machine, c.Vet, c.Applied = r.env.Metadata, r.env.VetMetadata, r.env.Metadata.Applied()
		return c
	}
	c.MaxCommand = multiraft.LargestCommand
	// The operator may have asked this node to leave the keyspace closed, and so to do no work for
	// it. leaveClosed has handled the names that the catalog knew when the node started. This
	// handles the remaining names.
	if slices.Contains(r.dir.Config.LeaveClosed, g.Name) {
		r.env.Guard.LeaveClosed(g.ID)
	}

	// Create the machine even for a keyspace that is left closed. The store of keyspaces opens
	// nothing then, but learns that the file must go when the replica does.
	c.Fault = r.createMachine(&c, g.Kind, construct)
	if r.env.Guard.LeftClosed(g.ID) {
		c.Fault = guard.ErrLeftClosed
	}

	// The checker marks a replica whose state was found to differ from that of the majority. Such a
	// replica stays out of service. It still gets its machine, because only the machine's Close
	// removes the state.
	if c.Fault == nil && r.env.Checker.IsMarked(g.ID, c.Since) {
		c.Fault = errDiverged
	}
	if r.dir.Config.IsKeyspace(g.Kind) {
		// A keyspace's Vet never blocks (QuickVet). Its commands pass through the engine's hook
		// Stamp before they are proposed (Stamped). Its snapshots may refer to its file instead of
		// copying it (Referable).
		c.QuickVet, c.Stamped, c.Referable = true, true, true
	}
	// A group without voters is still being imported. Gate refuses commands until the import
	// is done.
	if len(g.Members.Voters) == 0 {
		c.Vet = steward.Gate(r.dir.Catalog.View, g.ID, c.Vet)
	}
	// An imported keyspace takes no commands until a majority of its voters has the state.
	// Spreading says that the state is still being copied to them.
	if r.dir.Config.IsKeyspace(g.Kind) && (g.Spreading || len(g.Members.Voters) == 0) {
		c.Vet = r.rejectUntilReplicated(g.ID, c.Vet)
	}
	return c
}

// errDiverged is the error of a replica that an earlier process has found to differ from the
// majority.
var errDiverged = fmt.Errorf("%w: %w", repair.ErrDamaged, hashcheck.ErrDiverged)

// rejectUntilReplicated wraps validate, the function that checks a keyspace's commands before they
// are proposed, which may be nil. An imported keyspace begins with a single voter, so a command
// would be acknowledged when only one disk has it. The wrapper therefore refuses all commands until
// the keyspace has a majority of the voters that it is to have.
func (r *Registry) rejectUntilReplicated(id wire.GroupID, validate func([]byte) error) func([]byte) error {
	return func(command []byte) error {
		view := r.dir.Catalog.View()
		if g, found := view.FindGroup(id); !found || view.AwaitsVoters(&g) {
			return multiraft.NotYet("the keyspace is being imported: too few nodes have it yet")
		}
		if validate == nil {
			return nil
		}
		return validate(command)
	}
}
