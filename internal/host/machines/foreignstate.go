package machines

import (
	"errors"
	"fmt"
	"slices"

	"flotilla/internal/host/replica/machinestate"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// ErrForeignState means that a Durable machine, which keeps its state in files of its own, has
// state that this node did not write.
var ErrForeignState = errors.New("the state machine has state that this node did not write")

// errMayBeOwn is added to ErrForeignState at a node that is bootstrapping a cluster, but may really
// be a member that has lost its data directory. The state would then be its own. The node can learn
// that only from its peers, so this error tells Open not to fail before it has met them.
var errMayBeOwn = errors.New("if this node has only lost its data directory, it joins again and replaces the state by itself")

// takeOwnership decides whether the node may write, and so also erase, the state of the Durable
// machine m. Such a machine keeps its state in its own files, which may hold data that did not come
// from this node's log and that must not be destroyed. So the node keeps a record of ownership in
// its data directory, which lists the groups whose state it has written.
//
// applied is the index that m reports, and shared says that another group has the same machine.
// There are three outcomes:
//   - The state is this node's own, or empty: the node records that it owns the state.
//   - The state is foreign: the machine is refused, and the state stays untouched (refuseState).
//   - Its origin is uncertain: the node keeps a copy, and then takes ownership (copyState).
func (r *Registry) takeOwnership(id wire.GroupID, m Durable, applied wire.Index, shared bool) error {
	ownership := machinestate.OwnershipIn(r.dir.Config.Dir)
	facts := r.originOf(id, applied)
	reporter, isReporter := m.(StateReporter)
	switch {
	case shared && applied > 0 && (!facts.hasLog || facts.neverWroteHere || facts.ahead):
		// The shared machine's applied index does not fit this group's log, so it must be another
		// group's.
		return fmt.Errorf("%w: the %T of group %d has the applied index of another group: %s",
			ErrSharedMachine, m, id, sharedMachineAdvice)
	case shared: // takeOwnership has checked this state for the first group that uses it
	case applied == 0 && isReporter:
		// The machine has applied nothing. If it has data all the same, that data is foreign.
		var has bool
		err := r.callMachine(id, "HasState", func() error {
			has = reporter.HasState()
			return nil
		})
		if err != nil {
			return err
		}
		if has {
			return r.refuseState(id, m, applied)
		}
	case applied > 0 && facts.neverWroteHere:
		// The machine has applied commands, but not from this log. They may come from an earlier
		// replica of the group on this node, whose log is lost. Such a replica cannot have got
		// beyond SinceOf, the index at which the present one was added to the group. So a later
		// state is foreign. The state of a StateReporter also counts as foreign if the record of
		// ownership is gone without a mark. In the remaining cases it is enough to keep a copy.
		//
		// A state that the node wrote before it set its data aside may be later too, because a
		// recovery may have gone back in the group's log. A new replica begins without that state.
		wasOwner := ownership.WasOwner(id)
		isLater := applied > r.dir.Group(id).SinceOf(r.dir.Identity.NodeID) && (facts.hasLog || !wasOwner)
		if isLater || (isReporter && !facts.isOwner && !wasOwner) {
			return r.refuseState(id, m, applied)
		}
		return r.copyState(id, m, applied, copyRequired)
	case facts.outlivedRestore:
		// The state may have writes that the backup lacks, so it is replaced only with a copy kept.
		// A state that is ahead of a log which this node has written is never replaced like that.
		// Such a log has lost entries, and perhaps votes, so the peers must rebuild the replica.
		return r.copyState(id, m, applied, copyAndReplace)
	case facts.maybeRestored || facts.precedesLog:
		// A snapshot is going to replace the state. Its index proves nothing, because a restore
		// begins the log above all that the old cluster has applied.
		return r.copyState(id, m, applied, copyRequired)
	case facts.neverWroteHere || facts.ahead:
		// The origin of the state is uncertain, but a refusal would stop correct programs and
		// repairs:
		//   - If neverWroteHere is set, the machine has applied nothing and cannot say whether it
		//     is empty.
		//   - If the state is ahead of the log, the disk may just have lost writes to the log.
		return r.copyState(id, m, applied, copyOptional)
	}

	// The state is this node's own, or empty. Record the ownership, but only log a failure, since a
	// full disk must not stop the replica. It is safe to go on without the record, because the node
	// then erases less, never more.
	if !facts.isOwner {
		if err := ownership.Acquire(id, machinestate.UnknownSize); err != nil {
			r.env.Logger.Warn("cannot record that this node writes the state of a group", "group", id, "error", err)
		}
	}
	return nil
}

// stateOrigin is what the node's own files say about the origin of a Durable machine's state.
type stateOrigin struct {
	// hasLog says that the node has a log of the group.
	hasLog bool
	// isOwner says that the node has recorded earlier that it writes this group's state.
	isOwner bool
	// neverWroteHere says that the node cannot have written any of the state.
	neverWroteHere bool
	// ahead says that the state goes beyond both the log and the snapshot.
	ahead bool
	// maybeRestored says that the data directory may have been made by Restore: the node does not
	// own the state yet, although the group has a history here, and this is the node's first start
	// or the log is unused.
	maybeRestored bool
	// precedesLog says that the node does not own the state, and that the log cannot continue it.
	// That is so in a restored directory, however often the node has started or failed to.
	precedesLog bool
	// outlivedRestore says that the directory was made by Restore, and that the machine has kept a
	// state from before, which the engine would take for the restored one or a later one. That
	// happens if an earlier version has made the directory, or if the state is of a later restore.
	outlivedRestore bool
}

// originOf compares applied, the index that the machine of group id reports, with the node's files.
func (r *Registry) originOf(id wire.GroupID, applied wire.Index) stateOrigin {
	log, hasLog := r.dir.Log.State(id)
	o := stateOrigin{hasLog: hasLog, isOwner: machinestate.OwnershipIn(r.dir.Config.Dir).Has(id)}
	if hasLog {
		o.neverWroteHere = r.neverApplied(&log)
	} else {
		o.neverWroteHere = !o.isOwner
	}
	snapshot, _, _ := r.env.Snapshots.Newest(id)
	o.ahead = hasLog && log.Err == nil && applied > max(log.Last, snapshot.Index)
	o.precedesLog = !o.isOwner && hasLog && applied+1 < log.First

	// The first start may have ended before it came to this group. The log then still has neither
	// an entry nor a vote.
	logIsUnused := log.Last < log.First && log.HardState.Vote == wire.NoNode
	o.maybeRestored = !o.isOwner && !o.neverWroteHere && (r.dir.Incarnation == 1 || logIsUnused)
	canStartOver := hasLog && log.Err == nil && snapshot.Index != 0 && snapshot.Index+1 >= log.First
	o.outlivedRestore = o.maybeRestored && canStartOver && applied >= snapshot.Index
	return o
}

// refuseState returns ErrForeignState with advice. It also deletes the record of ownership, because
// a later replica of the group would otherwise take the state for this node's leftovers and
// erase it.
func (r *Registry) refuseState(id wire.GroupID, m Durable, applied wire.Index) error {
	err := fmt.Errorf(
		"%w (%T of group %d, applied index %d), and it is left untouched: if groups share a file, give each its own; "+
			"otherwise move it away and start the node again; to bring it into the cluster, pass it to Admin.FoundGroup",
		ErrForeignState,
		m,
		id,
		applied,
	)
	// If the node has just bootstrapped and has not met all its peers, it may really be a member
	// that has lost its directory. A StateReporter would be refused even then, unless the node has
	// only set its data aside.
	_, reports := m.(StateReporter)
	ownership := machinestate.OwnershipIn(r.dir.Config.Dir)
	if r.dir.NeverParticipated() && len(r.dir.NeverConnected()) > 0 && (!reports || ownership.WasOwner(id)) {
		err = fmt.Errorf("%w; %w", err, errMayBeOwn)
	}
	return errors.Join(err, ownership.Release(id))
}

// neverApplied reports whether a replica's files prove that its machine was never given a command
// or a snapshot. They prove nothing if there is a snapshot, if the log is damaged or has been
// shortened, or if a restore of a snapshot is on record.
func (r *Registry) neverApplied(log *wire.GroupState) bool {
	_, has := r.dir.Snapshots.Newest(log.Group)
	if has || log.Err != nil || log.First > 1 || r.restores.Of(log.Group).Index != 0 {
		return false
	}
	// There is no snapshot and the log is complete, so search it for a command.
	const batchBytes = 4 << 10
	for next := wire.Index(1); next <= log.Last; {
		entries, err := r.dir.Log.Entries(log.Group, nil, next, log.Last+1, batchBytes)
		isCommand := func(e wire.Entry) bool { return e.Kind == wire.EntryData }
		if err != nil || len(entries) == 0 || slices.ContainsFunc(entries, isCommand) {
			return false
		}
		next += wire.Index(len(entries))
	}
	return true
}

// copyNeed says what happens to a machine if its state cannot be copied.
type copyNeed uint8

const (
	copyOptional copyNeed = iota // the node uses the machine all the same
	copyRequired                 // the node refuses the machine
	// copyAndReplace is copyRequired for a state that the newest snapshot is then to replace.
	copyAndReplace
)

// copyState keeps a copy of m's state, and takes ownership of the machine.
func (r *Registry) copyState(id wire.GroupID, m Durable, applied wire.Index, need copyNeed) error {
	ownership := machinestate.OwnershipIn(r.dir.Config.Dir)
	var path string
	var size int64
	err := r.callMachine(id, "Freeze", func() error {
		frozen, err := m.Freeze()
		if err != nil {
			return err
		}
		path, size, err = ownership.Copy(id, frozen)
		return errors.Join(err, frozen.Close())
	})
	switch {
	case multiraft.Obstacle(err):
		// A lack of resources or an I/O error may pass, so the caller tries again later.
		return err
	case err != nil && need != copyOptional:
		// Format err with %v, so that it is not wrapped. It may be ErrDamaged, which would make the
		// node repair, and so overwrite, the refused state.
		return fmt.Errorf("%w; no copy of it could be kept: %v", r.refuseState(id, m, applied), err)
	case err != nil: // Go on without a copy, so that a damaged machine can be repaired.
		r.env.Logger.Warn("cannot keep a copy of a state machine's initial state", "group", id, "error", err)
		size = machinestate.UnknownSize
	case applied > 0:
		r.env.AlertLog.Warn("a state machine has state that this node's log does not account for: a copy is kept",
			"group", id, "applied", applied, "copy", path,
			"next", "delete the copy if you do not need it")
		size = machinestate.UnknownSize
	case size > 0:
		// The machine has state at index 0, which may just be its encoding of an empty state.
		// Run compares its size with that at the other replicas.
		r.initialStates.Store(id, initialState{path, size})
	}

	if need == copyAndReplace {
		// The engine replaces a state that is noted as partial. The note comes before the
		// ownership, after which the directory does not look restored any more.
		if err := r.restores.Store(id, multiraft.RestoreNote{Index: applied, Partial: true}); err != nil {
			return err
		}
	}
	return ownership.Acquire(id, size)
}

// HoldsCommands reports whether a replica of a data group may have applied a command.
func (r *Registry) HoldsCommands() bool {
	return slices.ContainsFunc(r.dir.Log.Groups(), func(g wire.GroupState) bool {
		return g.Group != wire.MetadataGroup && !r.neverApplied(&g)
	})
}
