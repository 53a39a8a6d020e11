package machines

import (
	"errors"
	"fmt"
	"log/slog"
	"time"

	"flotilla/catalog"
	"flotilla/internal/host/hooks"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/util/eventlog"
	"flotilla/internal/util/guard"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// createMachine fills in c.Machine, c.Vet and c.Applied, or returns why the program has no machine
// for the group.
//
// It calls the program's constructor for the kind, and then checks that the machine is safe to use
// (admitMachine). The engine, package multiraft, runs the replica with c. The machine of a keyspace
// is flotilla's own. Any other may come from the program that embeds flotilla, and gets more
// checks: it might be used by two groups, or hold state on disk that this node has not written.
func (r *Registry) createMachine(c *multiraft.GroupConfig, kind string, construct constructor) error {
	m, err := construct()
	_, isOnDisk := r.dir.Config.DiskKinds[kind]
	if isOnDisk {
		c.Machine = m // even after an error, so that removing the replica erases its directory
	}
	// multiraft.Obstacle recognizes errors that may be temporary, such as a full disk or a lack of
	// descriptors. Wrapping them in ErrReopen makes the node try again.
	if multiraft.Obstacle(err) && !errors.Is(err, multiraft.ErrReopen) {
		return fmt.Errorf("%w: %w", multiraft.ErrReopen, err)
	}
	if err != nil {
		return err
	}

	if !r.dir.Config.IsKeyspace(kind) {
		r.machineTypes.Store(c.ID, machinestate.TypeOf(m))
	}
	if isOnDisk {
		c.Applied = m.(Durable).Applied()
	} else if err := r.admitOrRefuse(c, kind, m); err != nil {
		return err
	}

	if _, sized := m.(Sized); sized {
		c.Referable = true
		r.sized.Store(c.ID, nil)
	}

	k, _ := r.dir.Config.KindOf(kind) // construct has failed if the kind is unknown
	c.Vet = r.vetWithVersion(k.Vet)
	// The machine of a keyspace may validate commands itself.
	if own, has := m.(hooks.Vetter); has && k.Vet == nil && r.dir.Config.IsKeyspace(kind) {
		c.Vet = own.Vet // unlike the kind's Vet, the machine's knows its group
	}
	return nil
}

// admitOrRefuse calls admitMachine, and reports a refusal.
func (r *Registry) admitOrRefuse(c *multiraft.GroupConfig, kind string, m StateMachine) error {
	r.warnOfMethods(c.ID, m)
	err := r.admitMachine(c, kind, m)
	if err == nil {
		return nil
	}
	// Undo registerMachine, with which admitMachine has recorded that this group uses m.
	r.users.Remove(c.ID)
	// If the program has set no Logger, nobody would see the engine's report of this error. In that
	// case r.env.AlertLog is the default logger, and differs from r.env.Logger.
	if risksDataLoss(err) && r.env.AlertLog != r.env.Logger {
		r.env.AlertLog.Error("a state machine is refused", "group", c.ID, "error", err)
	}
	return err
}

// constructorOf returns a function that calls callConstructor, unless g is deleted or a machine
// waits for it.
func (r *Registry) constructorOf(g *catalog.Group) constructor {
	if g.Deleted {
		return func() (StateMachine, error) { return r.constructDeleted(g.ID) }
	}
	if r.awaitsKind(g.ID) {
		return func() (StateMachine, error) {
			return nil, fmt.Errorf("this node's catalog does not know its kind yet: %w", multiraft.ErrReopen)
		}
	}
	if waiting, found := r.machineWaitingFor(g.ID); found {
		return func() (StateMachine, error) { return waiting.machine, nil }
	}
	return func() (StateMachine, error) { return r.callConstructor(g.ID, g.Kind) }
}

// callConstructor creates the machine of group id with the program's constructor for the kind.
func (r *Registry) callConstructor(id wire.GroupID, kind string) (StateMachine, error) {
	if k, isOnDisk := r.dir.Config.DiskKinds[kind]; isOnDisk {
		return r.openDiskMachine(id, k)
	}
	k, err := r.dir.Config.KindOf(kind)
	if err != nil {
		return nil, err
	}

	var m StateMachine
	err = r.callMachine(id, "constructor", func() (err error) {
		switch {
		case k.New != nil:
			m = k.New(id)
		case kind == "":
			m, err = r.dir.Config.OpenMachine(id)
		default:
			m, err = r.dir.Config.OpenKind(kind, id)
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
func (r *Registry) admitMachine(c *multiraft.GroupConfig, kind string, m StateMachine) (err error) {
	keyspace := r.dir.Config.IsKeyspace(kind)
	if keyspace {
		c.Machine = m
	}

	// shared says that another group uses the same machine. takeOwnership below refuses a Durable
	// machine if its state belongs to another group, or was not written by this node.
	shared := !keyspace && r.registerMachine(c.ID, m)
	var applied wire.Index
	if d, durable := m.(Durable); durable {
		applied, err = r.appliedOf(c.ID, d)
		if err == nil && !keyspace {
			err = r.takeOwnership(c.ID, d, applied, shared)
		}
		if errors.Is(err, errMayBeOwn) {
			r.waiting.Store(c.ID, waitingMachine{machine: d, applied: applied})
		}
	}
	if multiraft.Obstacle(err) {
		return fmt.Errorf("%w: %w", multiraft.ErrReopen, err)
	}
	if err != nil {
		return err
	}
	if !keyspace {
		r.recordKind(c.ID, kind, m)
	}
	// takeOwnership may have noted that the snapshot is to replace the state.
	c.Machine, c.Applied, c.Restored = m, applied, r.restores.Of(c.ID)
	return nil
}

// appliedOf returns the applied index of m, the new machine of group id. A machine that has waited
// was asked before, and waits no longer.
func (r *Registry) appliedOf(id wire.GroupID, m Durable) (applied wire.Index, err error) {
	if waiting, found := r.machineWaitingFor(id); found {
		r.waiting.Delete(id)
		return waiting.applied, nil
	}
	err = r.callMachine(id, "Applied", func() error {
		applied = m.Applied()
		return nil
	})
	return applied, err
}

// callMachine runs f, which calls the given method of a machine that the engine does not have yet.
// It turns a panic into an error, and logs a warning if f takes long.
func (r *Registry) callMachine(id wire.GroupID, method string, f func() error) error {
	stuck := multiraft.MachineStuck{Group: id, Method: method, For: 2 * r.dir.Config.ElectionTimeout}
	warning := time.AfterFunc(stuck.For, func() {
		eventlog.Write(r.env.Logger, slog.LevelWarn, "raft", stuck)
	})
	defer warning.Stop()
	if err := guard.Call(f); err != nil {
		return fmt.Errorf("the state machine's %s: %w", method, err)
	}
	return nil
}

// slowConstructor is how long Open waits for a constructor before it calls the next one beside it.
// It does that only if Config.MachineWorkers is set. A program whose groups never change may record
// its machines in a map without a lock, and must keep working.
const slowConstructor = 50 * time.Millisecond

// constructor makes the machine of one group.
type (
	constructor func() (StateMachine, error)
	// waitingMachine is a machine whose state may have outlived the node's data directory, with the
	// index that it has reported. It was refused and not closed, so it may still hold a lock on its
	// files, for which a second call of the constructor would wait forever. The group's next
	// replica therefore gets this machine.
	waitingMachine struct {
		machine Durable
		applied wire.Index
	}
)

// machineWaitingFor returns the machine for the next replica of group id, if this node has lost its
// disk and has kept one.
func (r *Registry) machineWaitingFor(id wire.GroupID) (_ waitingMachine, found bool) {
	kept, found := r.waiting.Load(id)
	if !found || !r.env.HasLostDisk() {
		return waitingMachine{}, false
	}
	return kept.(waitingMachine), true
}
