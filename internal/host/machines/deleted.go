package machines

import (
	"errors"
	"fmt"
	"io"
	"io/fs"

	"flotilla/internal/host/replica/machinestate"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// errDeleted is the fault of a replica whose deletion a crash has interrupted. The catalog then has
// only a tombstone, without a kind. The replica never runs again, and the steward removes it. It
// gets a machine only so that its Close erases the files.
var errDeleted = fmt.Errorf("%w: it is deleted, and its replica here is being removed", multiraft.ErrGroupClosed)

// recordKind notes the kind of m, the program's machine of group id, if it has a Close. A program
// with only the default kind needs no note. A failure is only logged: the node then erases less.
func (r *Registry) recordKind(id wire.GroupID, kind string, m StateMachine) {
	if _, closes := m.(io.Closer); !closes || r.dir.Config.HasOnlyNewMachine() {
		return
	}
	if err := machinestate.OwnershipIn(r.dir.Config.Dir).SetKind(id, kind); err != nil {
		r.env.Logger.Warn("the kind of a group's state machine could not be recorded", "group", id, "error", err)
	}
}

// constructDeleted creates the machine of a deleted group. It returns errDeleted if there is none
// to close. So it does for a keyspace or a DiskMachine, whose files sweepUnusedFiles has removed.
func (r *Registry) constructDeleted(id wire.GroupID) (StateMachine, error) {
	ownership := machinestate.OwnershipIn(r.dir.Config.Dir)
	kind, err := ownership.Kind(id)
	_, isOnDisk := r.dir.Config.DiskKinds[kind]
	switch isUnrecorded := errors.Is(err, fs.ErrNotExist); {
	case err == nil && isOnDisk:
		return nil, fmt.Errorf("the kind %q has moved to Config.DiskKinds since they were written", kind)
	case err == nil, isUnrecorded && r.dir.Config.HasOnlyNewMachine():
		return r.callConstructor(id, kind)
	case isUnrecorded && !ownership.Has(id):
		return nil, errDeleted
	}
	// A machine of another kind might erase files that are not this group's.
	return nil, fmt.Errorf("the kind of its state machine is not known: %w", err)
}

// deletedGroupConfig returns the configuration of the replica of a deleted group. Its machine goes
// by the record of ownership alone, because admitMachine might take a state that is half erased for
// a foreign one.
func (r *Registry) deletedGroupConfig(id wire.GroupID, construct constructor) multiraft.GroupConfig {
	m, err := construct()
	if d, durable := m.(Durable); durable && err == nil {
		if r.registerMachine(id, m) || !machinestate.OwnershipIn(r.dir.Config.Dir).Has(id) {
			// The state is another group's too, was refused, or is from before a rejoin. So it must
			// not be erased.
			return multiraft.GroupConfig{ID: id, Fault: errDeleted}
		}
		// Durable promises that Applied is called before any other method.
		_, err = r.appliedOf(id, d)
	}

	c := multiraft.GroupConfig{ID: id, Fault: errDeleted}
	if err == nil {
		c.Machine = m
	} else if !errors.Is(err, errDeleted) {
		// Format err with %v, so that no repair begins because of it.
		c.Fault = fmt.Errorf("it is deleted, but its machine's files stay, so remove them yourself: %v", err)
	}
	return c
}
