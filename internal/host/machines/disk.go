package machines

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/catalog"
	"flotilla/internal/host/config"
	"flotilla/internal/host/replica/repair"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// This file opens and releases the machines of Config.DiskKinds. Their state is always the node's
// own, so they need none of the checks of foreignstate.go.

const (
	// maxReleasing is how many machines Close releases at a time. Each may block a thread.
	maxReleasing = 32
	// releaseGrace is how long Close waits for the machines after its context has ended.
	releaseGrace = 5 * time.Second
	// resumeElections is how long AwaitResumed waits for the next replica, in election timeouts.
	resumeElections = 10
)

var errClosed = errors.New("the node is closing")

// diskSlot is the right to use one group's directory. Whoever opens, copies or erases the directory
// holds mu, and first releases the machine. So a directory never has two machines.
type diskSlot struct {
	mu sync.Mutex
	// machine is the one that was opened last, or nil. It is changed only under mu.
	machine atomic.Pointer[diskMachine]
	// hasSetDamageAside says that this replica has had a damaged directory set aside.
	hasSetDamageAside bool
	// isForgotten says that the slot has left Registry.disks.
	isForgotten bool
}

// lockSlot returns the slot of a group, locked.
func (r *Registry) lockSlot(id wire.GroupID) *diskSlot {
	for {
		stored, _ := r.disks.LoadOrStore(id, new(diskSlot))
		slot := stored.(*diskSlot)
		slot.mu.Lock()
		if !slot.isForgotten {
			return slot
		}
		slot.mu.Unlock()
	}
}

// vacate releases the machine of a locked slot. It fails only if the node closes while that machine
// is in use. An error of Release is just logged, because the machine is never called again anyway,
// and the log has all that it may have failed to write.
func (r *Registry) vacate(slot *diskSlot) error {
	m := slot.machine.Load()
	if m == nil {
		return nil
	}
	if err := m.awaitIdle(r.env.Lifetime); err != nil {
		return err
	}
	if err := m.release(); err != nil {
		r.env.Logger.Warn("a state machine has not released its files", "group", m.id, "error", err)
	}
	return nil
}

// openDiskMachine opens the directory of group id with the kind's constructor. Even with an error
// it returns a machine, whose Close erases the directory if the replica is removed.
func (r *Registry) openDiskMachine(id wire.GroupID, kind config.DiskKind) (StateMachine, error) {
	slot := r.lockSlot(id)
	defer slot.mu.Unlock()
	m, err := r.openIn(slot, id, kind)
	if err == nil && r.isAheadOfLog(id, m.applied) {
		// The log has lost entries, so the replica is going to be replaced. Its peers may have lost
		// them too.
		err = r.vacate(slot)
		if err == nil {
			err = r.dir.Sweeper().KeepDirectoryAhead(id, m.applied)
		}
		if err == nil {
			m, err = r.openIn(slot, id, kind)
		}
	}
	if err != nil {
		return r.newDiskMachine(id), errors.Join(err, r.vacate(slot))
	}
	return m.forEngine(), nil
}

func (r *Registry) newDiskMachine(id wire.GroupID) *diskMachine {
	return &diskMachine{registry: r, id: id, idle: make(chan struct{})}
}

// openIn puts a new machine in the place of the one that a locked slot has.
func (r *Registry) openIn(slot *diskSlot, id wire.GroupID, kind config.DiskKind) (*diskMachine, error) {
	if r.isClosed.Load() {
		return nil, errClosed
	}
	if err := r.vacate(slot); err != nil {
		return nil, err
	}
	if err := r.directories.Create(id); err != nil {
		return nil, fmt.Errorf("create the state machine's directory: %w", err)
	}

	m := r.newDiskMachine(id)
	err := r.callMachine(id, "constructor", func() (err error) {
		m.program, err = kind.Open(id, r.directories.Path(id))
		if err == nil && m.program == nil {
			return errors.New("returned nil")
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	slot.machine.Store(m)

	r.warnOfMethods(id, m.program)
	r.registerMachine(id, m.program)
	m.applied, err = r.appliedOf(id, m.program)
	if err == nil && m.applied > 0 && r.directories.IsUnused(id) {
		err = fmt.Errorf("%w (%T of group %d, applied index %d): it must keep all of its state in the directory "+
			"that Open is given", ErrForeignState, m.program, id, m.applied)
	}
	return m, err
}

// isAheadOfLog reports whether a state goes beyond both the group's intact log and its snapshot.
func (r *Registry) isAheadOfLog(id wire.GroupID, applied wire.Index) bool {
	log, hasLog := r.dir.Log.State(id)
	snapshot, _, _ := r.env.Snapshots.Newest(id)
	return hasLog && log.Err == nil && applied > max(log.Last, snapshot.Index)
}

// awaitsKind reports whether a stored replica has a directory, but no entry in the catalog yet. A
// catalog that is an older copy lacks the entry until it has applied its own log. The replica's log
// must not be applied to a machine of the default kind meanwhile.
func (r *Registry) awaitsKind(id wire.GroupID) bool {
	view := r.dir.Catalog.View()
	_, isNamed := view.FindGroup(id)
	_, isImported := view.FindImport(id)
	_, hasLog := r.dir.Log.State(id)
	return hasLog && !isNamed && !isImported && r.directories.Exists(id)
}

// RestartConfig is GroupConfig for a replica that is out of service because of fault.
//
// A machine that has reported damage gets an empty directory, and the damaged one is set aside.
// That happens once for each replica and start of the node, or else a machine that reports damage
// by mistake would fill the disk. After that, only the peers can replace the replica.
func (r *Registry) RestartConfig(g *catalog.Group, fault error) multiraft.GroupConfig {
	if _, isOnDisk := r.dir.Config.DiskKinds[g.Kind]; !isOnDisk || !errors.Is(fault, repair.ErrDamaged) {
		return r.GroupConfig(g)
	}
	if err := r.setDamageAside(g.ID, fault); err != nil {
		return multiraft.GroupConfig{ID: g.ID, Machine: r.newDiskMachine(g.ID), Fault: err}
	}
	return r.GroupConfig(g)
}

// setDamageAside empties the place of a damaged directory. Its error wraps only ErrDamaged, so that
// the node does not try again.
func (r *Registry) setDamageAside(id wire.GroupID, fault error) error {
	slot := r.lockSlot(id)
	defer slot.mu.Unlock()
	err := r.vacate(slot)
	if err == nil && slot.hasSetDamageAside {
		err = errors.New("its state was rebuilt here before")
	}
	if err == nil {
		err = r.dir.Sweeper().SetDamagedDirectoryAside(id)
	}
	if err != nil {
		return fmt.Errorf("%w: it cannot be repaired locally (%v): %v", repair.ErrDamaged, err, fault)
	}
	slot.hasSetDamageAside = true
	return nil
}

// eraseDirectory releases the machine of a replica that is being removed, and erases its directory.
func (r *Registry) eraseDirectory(id wire.GroupID) error {
	slot := r.lockSlot(id)
	defer slot.mu.Unlock()
	if err := r.vacate(slot); err != nil {
		return err
	}
	slot.isForgotten = true
	defer r.disks.Delete(id)
	return r.directories.Erase(id)
}

// Pause implements passedover.Machines. The replica goes out of service, and the node opens it
// again once read has returned, as after any ErrReopen.
func (r *Registry) Pause(id wire.GroupID, read func() error) error {
	slot := r.lockSlot(id)
	defer slot.mu.Unlock()
	if m := slot.machine.Load(); m != nil {
		r.reopenIfCurrent(m)
	}
	if err := r.vacate(slot); err != nil {
		return err
	}
	return read()
}

// AwaitResumed implements passedover.Machines.
func (r *Registry) AwaitResumed(ctx context.Context, ids []wire.GroupID) {
	hasResumed := func(id wire.GroupID) bool {
		status, _ := r.engine.GroupStatus(id)
		return !errors.Is(status.Err, errReleased)
	}
	patience := resumeElections * r.dir.Config.ElectionTimeout
	paused := slices.Clone(ids)
	for lastResumed := time.Now(); time.Since(lastResumed) < patience; {
		before := len(paused)
		paused = slices.DeleteFunc(paused, hasResumed)
		if len(paused) < before {
			lastResumed = time.Now()
		}
		if len(paused) == 0 || syncutil.Sleep(ctx, r.dir.Config.Heartbeat) != nil {
			return
		}
	}
}

// reopenIfCurrent has the node restart the replica of m, unless m has a successor already.
func (r *Registry) reopenIfCurrent(m *diskMachine) {
	if slot, found := r.disks.Load(m.id); found && slot.(*diskSlot).machine.Load() == m {
		r.engine.Quarantine(m.id, errReleased)
	}
}

// Close releases all machines of Config.DiskKinds. The engine must have been stopped. If a machine
// is stuck, Close gives up with an error, and that machine is released when its call returns.
func (r *Registry) Close(ctx context.Context) error {
	r.isClosed.Store(true)
	released := make(chan error, 1)
	go func() { released <- r.releaseAll() }()
	select {
	case err := <-released:
		return err
	case <-ctx.Done():
	}

	select {
	case err := <-released:
		return err
	case <-time.After(releaseGrace):
		return fmt.Errorf("a state machine is stuck, and has not released its files: %w", context.Cause(ctx))
	}
}

func (r *Registry) releaseAll() error {
	var mu sync.Mutex
	var failures []error
	var releasing sync.WaitGroup
	turns := make(chan struct{}, maxReleasing)
	for _, stored := range r.disks.Range {
		slot := stored.(*diskSlot)
		releasing.Go(func() {
			slot.mu.Lock()
			defer slot.mu.Unlock()
			m := slot.machine.Load()
			if m == nil {
				return
			}
			_ = m.awaitIdle(context.Background()) // it fails only if its context ends
			turns <- struct{}{}
			err := m.release()
			<-turns
			if err != nil {
				mu.Lock()
				defer mu.Unlock()
				failures = append(failures, fmt.Errorf("group %d: %w", m.id, err))
			}
		})
	}
	releasing.Wait()
	return errors.Join(failures...)
}
