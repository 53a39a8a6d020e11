package host

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/internal/host/hooks"
	"flotilla/internal/host/replica/sharing"
	"flotilla/internal/host/steward"
	"flotilla/internal/util/eventlog"
	"flotilla/internal/util/guard"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// StateMachine is what a group replicates.
type StateMachine = interface {
	Apply(batch []Command) (results [][]byte, err error)
	Query(request []byte) ([]byte, error)
}

// ConcurrentQuerier is a StateMachine that answers reads while it applies commands, so that a long
// read delays no write.
type ConcurrentQuerier interface {
	StateMachine
	QueryConcurrent(request []byte) ([]byte, error)
}

// ContextQuerier is a ConcurrentQuerier whose queries can end when their callers have left.
type ContextQuerier interface {
	ConcurrentQuerier
	QueryContext(ctx context.Context, request []byte) ([]byte, error)
}

// Snapshotter is a StateMachine whose state can be saved and restored.
type Snapshotter = interface {
	StateMachine
	Freeze() (Frozen, error)
	Restore(at Index, state io.Reader) error
}

// Durable is a Snapshotter that keeps its state on disk itself, so that a start does not depend on
// its size.
type Durable interface {
	Snapshotter
	Applied() Index
}

// Sized is a Durable machine that is copied only when somebody needs a copy.
type Sized interface {
	Durable
	StateSize() int64
}

// kind returns the kind of machine with that name. The empty name stands for the default kind,
// which Config.NewMachine and Config.Vet describe.
func (c *Config) kind(name string) (Kind, error) {
	if name == "" {
		return Kind{New: c.NewMachine, Vet: c.Vet}, nil
	}
	k, known := c.Kinds[name]
	if !known {
		return k, fmt.Errorf("this program has no state machine of kind %q: add it to Config.Kinds", name)
	}
	return k, nil
}

// ownKinds returns the names of the program's own Kinds, which leaves out that of keyspaces.
func (c *Config) ownKinds() []string {
	return slices.DeleteFunc(slices.Collect(maps.Keys(c.Kinds)), c.isKeyspace)
}

// createMachine fills in c.Machine, c.Vet and c.Applied, or returns why the program has no machine
// for the group.
//
// It calls the program's constructor for the kind, and then checks that the machine is safe to use
// (admitMachine). The engine, package multiraft, runs the replica with c. The machine of a keyspace
// is flotilla's own. Any other may come from the program that embeds flotilla, and gets more
// checks: it might be used by two groups, or hold state on disk that this node has not written.
func (h *Host) createMachine(c *multiraft.GroupConfig, kind string, construct constructor) error {
	m, err := construct()
	// multiraft.Obstacle recognizes errors that may be temporary, such as a full disk or a lack of
	// descriptors. Wrapping them in ErrReopen makes the node try again.
	if multiraft.Obstacle(err) && !errors.Is(err, multiraft.ErrReopen) {
		return fmt.Errorf("%w: %w", multiraft.ErrReopen, err)
	}
	if err != nil {
		return err
	}

	h.warnOfMethods(c.ID, m)
	if err := h.admitMachine(c, kind, m); err != nil {
		// Undo registerMachine, with which admitMachine has recorded that this group uses m.
		h.machineUsers.Remove(c.ID)
		// If the program has set no Logger, nobody would see the engine's report of this error. In
		// that case h.alertLog is the default logger, and differs from h.log.
		if risksDataLoss(err) && h.alertLog != h.log {
			h.alertLog.Error("a state machine is refused", "group", c.ID, "error", err)
		}
		return err
	}

	if _, sized := m.(Sized); sized {
		c.Referable = true
		h.sizedGroups.Store(c.ID, nil)
	}

	k, _ := h.cfg.kind(kind) // construct has failed if the kind is unknown
	c.Vet = h.vetWithVersion(k.Vet)
	// The machine of a keyspace may validate commands itself.
	if own, has := m.(hooks.Vetter); has && k.Vet == nil && h.cfg.isKeyspace(kind) {
		c.Vet = own.Vet // unlike the kind's Vet, the machine's knows its group
	}
	return nil
}

// constructorOf returns a function that calls callConstructor, unless g is deleted or a machine
// waits for it.
func (h *Host) constructorOf(g *catalog.Group) constructor {
	if g.Deleted {
		return func() (StateMachine, error) { return h.constructDeleted(g.ID) }
	}
	if waiting, found := h.machineWaitingFor(g.ID); found {
		return func() (StateMachine, error) { return waiting.machine, nil }
	}
	return func() (StateMachine, error) { return h.callConstructor(g.ID, g.Kind) }
}

// callConstructor creates the machine of group id with the program's constructor for the kind.
func (h *Host) callConstructor(id GroupID, kind string) (StateMachine, error) {
	k, err := h.cfg.kind(kind)
	if err != nil {
		return nil, err
	}

	var m StateMachine
	err = h.callMachine(id, "constructor", func() (err error) {
		switch {
		case k.New != nil:
			m = k.New(id)
		case kind == "":
			m, err = h.cfg.OpenMachine(id)
		default:
			m, err = h.cfg.OpenKind(kind, id)
		}
		if err == nil && m == nil {
			return errors.New("returned nil")
		}
		return err
	})
	return m, err
}

// risksDataLoss reports whether a machine was refused because using it would lose data.
func risksDataLoss(err error) bool {
	return errors.Is(err, ErrForeignState) || errors.Is(err, ErrSharedMachine)
}

// admitMachine checks that the new machine m is safe to use, and fills in c.Machine and c.Applied.
//
// The engine closes c.Machine when the replica is destroyed, which erases the machine's state. So a
// machine of the embedding program is put in c only once it has passed the checks. The machine of a
// keyspace is put there in any case.
func (h *Host) admitMachine(c *multiraft.GroupConfig, kind string, m StateMachine) (err error) {
	keyspace := h.cfg.isKeyspace(kind)
	if keyspace {
		c.Machine = m
	}

	// shared says that another group uses the same machine. takeOwnership below refuses a Durable
	// machine if its state belongs to another group, or was not written by this node.
	shared := !keyspace && h.registerMachine(c.ID, m)
	var applied Index
	if d, durable := m.(Durable); durable {
		applied, err = h.appliedOf(c.ID, d)
		if err == nil && !keyspace {
			err = h.takeOwnership(c.ID, d, applied, shared)
		}
		if errors.Is(err, errMayBeOwn) {
			h.waitingMachines.Store(c.ID, waitingMachine{machine: d, applied: applied})
		}
	}
	if multiraft.Obstacle(err) {
		return fmt.Errorf("%w: %w", multiraft.ErrReopen, err)
	}
	if err != nil {
		return err
	}
	if !keyspace {
		h.recordKind(c.ID, kind, m)
	}
	// takeOwnership may have noted that the snapshot is to replace the state.
	c.Machine, c.Applied, c.Restored = m, applied, h.restores.Of(c.ID)
	return nil
}

// appliedOf returns the applied index of m, the new machine of group id. A machine that has waited
// was asked before, and waits no longer.
func (h *Host) appliedOf(id GroupID, m Durable) (applied Index, err error) {
	if waiting, found := h.machineWaitingFor(id); found {
		h.waitingMachines.Delete(id)
		return waiting.applied, nil
	}
	err = h.callMachine(id, "Applied", func() error {
		applied = m.Applied()
		return nil
	})
	return applied, err
}

// callMachine runs f, which calls the given method of a machine that the engine does not have yet.
// It turns a panic into an error, and logs a warning if f takes long.
func (h *Host) callMachine(id GroupID, method string, f func() error) error {
	stuck := multiraft.MachineStuck{Group: id, Method: method, For: 2 * h.cfg.ElectionTimeout}
	warning := time.AfterFunc(stuck.For, func() {
		eventlog.Write(h.log, slog.LevelWarn, "raft", stuck)
	})
	defer warning.Stop()
	if err := guard.Call(f); err != nil {
		return fmt.Errorf("the state machine's %s: %w", method, err)
	}
	return nil
}

// groupConfig returns the configuration with which the engine runs the local replica of g. Group 0
// gets the catalog's machine (h.meta), and any other group a new machine. If the result has Fault
// set, the replica starts out of service.
//
// In the result, Since is the log index at which this node became a member. Restored is the record
// of the machine's last Restore. Campaign makes the replica stand for election immediately. Vet
// checks each command before it is proposed.
func (h *Host) groupConfig(g *catalog.Group) multiraft.GroupConfig {
	return h.groupConfigWith(g, h.constructorOf(g))
}

// groupConfigWith is groupConfig with the machine that construct returns.
func (h *Host) groupConfigWith(g *catalog.Group, construct constructor) multiraft.GroupConfig {
	if g.Deleted {
		return h.deletedGroupConfig(g.ID, construct)
	}
	c := multiraft.GroupConfig{
		ID:       g.ID,
		Since:    g.ReplicaSince(h.identity.NodeID),
		Restored: h.restores.Of(g.ID),
	}
	c.Campaign = placement.FirstLeader(h.catalog.View(), g) == h.identity.NodeID
	if g.ID == wire.MetadataGroup {
		c.Machine, c.Vet, c.Applied = h.meta, h.validateMetadata, h.meta.Applied()
		return c
	}
	c.MaxCommand = multiraft.LargestCommand
	// The operator may have asked this node to leave the keyspace closed, and so to do no work for
	// it. leaveClosed has handled the names that the catalog knew when the node started. This
	// handles the remaining names.
	if slices.Contains(h.cfg.LeaveClosed, g.Name) {
		h.guard.LeaveClosed(g.ID)
	}

	// Create the machine even for a keyspace that is left closed. The store of keyspaces opens
	// nothing then, but learns that the file must go when the replica does.
	c.Fault = h.createMachine(&c, g.Kind, construct)
	if h.guard.LeftClosed(g.ID) {
		c.Fault = guard.ErrLeftClosed
	}

	// The checker marks a replica whose state was found to differ from that of the majority. Such a
	// replica stays out of service. It still gets its machine, because only the machine's Close
	// removes the state.
	if c.Fault == nil && h.checker.IsMarked(g.ID, c.Since) {
		c.Fault = errDiverged
	}
	if h.cfg.isKeyspace(g.Kind) {
		// A keyspace's Vet never blocks (QuickVet). Its commands pass through the engine's hook
		// Stamp before they are proposed (Stamped). Its snapshots may refer to its file instead of
		// copying it (Referable).
		c.QuickVet, c.Stamped, c.Referable = true, true, true
	}
	// A group without voters is still being imported. Gate refuses commands until the import
	// is done.
	if len(g.Members.Voters) == 0 {
		c.Vet = steward.Gate(h.catalog.View, g.ID, c.Vet)
	}
	// An imported keyspace takes no commands until a majority of its voters has the state.
	// Spreading says that the state is still being copied to them.
	if h.cfg.isKeyspace(g.Kind) && (g.Spreading || len(g.Members.Voters) == 0) {
		c.Vet = h.rejectUntilReplicated(g.ID, c.Vet)
	}
	return c
}

// catalogGroup returns the catalog's entry of group id. For a group that is being imported, only ID
// and Kind are set. A deleted group has no Kind.
func (h *Host) catalogGroup(id GroupID) *catalog.Group {
	g, found := h.catalog.View().FindGroup(id)
	if i, importing := h.catalog.View().FindImport(id); !found && importing {
		g.Kind = i.Kind
	}
	g.ID = id
	return &g
}

// leaveClosed finds, at the node's start, the groups that the names in Config.LeaveClosed stand
// for, and marks those groups as left closed. A name stands for the keyspace that has it, and for
// one that had it until a restore replaced it.
//
// A name that was found is removed from the list, so a keyspace that gets the name later is opened
// as usual. A name that the local catalog does not know stays in the list, for groupConfig.
func (h *Host) leaveClosed() {
	h.cfg.LeaveClosed = slices.DeleteFunc(h.cfg.LeaveClosed, func(name string) (found bool) {
		for g := range h.catalog.View().Live() {
			if g.Name == name || g.OwnName() == name {
				h.guard.LeaveClosed(g.ID)
				found = true
			}
		}
		if !found {
			h.log.Warn("a keyspace that is to be left closed is not known here",
				"keyspace", name, "next", "check its spelling")
		}
		return found
	})
}

// ErrSharedMachine says that a constructor has returned the same Durable machine for two groups,
// and that the machine's applied index does not fit the second group's log.
var ErrSharedMachine = errors.New("one state machine was returned for several groups")

const sharedMachineAdvice = "have the constructor return a separate machine for each group, or found the cluster with Config.Groups = 1 in a new directory"

// registerMachine records that group id uses m, and reports whether another group uses m already.
// If so it logs an error, unless m implements Shared. It refuses nothing, because a program that
// was written without Shared may share a machine on purpose.
func (h *Host) registerMachine(id GroupID, m StateMachine) bool {
	h.machineUsers.Remove(id)
	object := sharing.ObjectOf(m)
	if object == nil {
		return false
	}
	other, others := h.machineUsers.Add(id, object)
	// Log only when the second group arrives, so that there is one message for each machine.
	if _, meant := m.(Shared); others == 1 && !meant {
		h.alertLog.Error("one state machine was returned for several groups: they call it concurrently, and a snapshot of one replaces the state of all",
			"groups", []GroupID{other, id}, "type", fmt.Sprintf("%T", m), "next",
			sharedMachineAdvice+"; if it is made to be shared, implement flotilla.Shared")
	}
	return others > 0
}

// slowConstructor is how long Open waits for a constructor before it calls the next one beside it.
// It does that only if Config.MachineWorkers is set. A program whose groups never change may record
// its machines in a map without a lock, and must keep working.
const slowConstructor = 50 * time.Millisecond

// constructor makes the machine of one group.
type constructor func() (StateMachine, error)
