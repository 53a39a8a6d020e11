package flotilla

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"flotilla/internal/calls"
	"flotilla/internal/custody"
	"flotilla/internal/pause"
	"flotilla/internal/record"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// ErrForeignState says that a Durable machine has state that this node did not write. The machine is not called again and not
// closed, so the state stays as it is. Open returns the error when a cluster is founded. Later, the group is out of service on
// this node. Admin.FoundGroup brings existing state into a cluster.
var ErrForeignState = errors.New("the state machine has state that this node did not write")

// StateReporter is a Durable machine that can tell whether it is empty. Implement it if its files may hold data without an applied
// index, such as that of an earlier program. Without it, a node cannot refuse such data. It can only keep a copy in Dir/machines,
// and log an error if other replicas began with less.
type StateReporter interface {
	Durable
	// HasState reports whether the machine held any data when it was made. It is called after Applied has returned 0.
	HasState() bool
}

// takeCustody decides whether the node may write, and so also erase, the state of m, which includes the log up to applied.
func (h *Host) takeCustody(id GroupID, m Durable, applied Index) error {
	owned := custody.In(h.cfg.Dir)
	log, held := h.store.State(id)
	taken := owned.Has(id)
	unwritten := !held && !taken || held && h.neverApplied(&log)
	foreign := unwritten && applied > 0
	reporter, reports := m.(StateReporter)
	if reports && applied == 0 {
		if err := h.callMachine(id, "HasState", func() error { foreign = reporter.HasState(); return nil }); err != nil {
			return err
		}
	}
	if foreign {
		return errors.Join(fmt.Errorf("%w (%T of group %d, applied index %d), and it is left untouched: move it away and start the node again; "+
			"to bring it into the cluster, pass it to Admin.FoundGroup", ErrForeignState, m, id, applied), owned.Release(id))
	}
	// The origin of these states is in doubt, but refusing them would stop sound programs and repairs. One that is ahead of the
	// log may be so because the disk has lost writes. At the first start, only a directory made by Restore has used logs.
	restored := !taken && h.start == 1
	snapshot, _, _ := h.shelf.Newest(id)
	ahead := held && log.Err == nil && applied > max(log.Last, snapshot.Index)
	if applied == 0 && !reports && (unwritten || restored) || applied > 0 && (restored || ahead) {
		return h.copyState(id, m, applied)
	}
	if !taken { // a full disk must not stop the replica: without the record, less is erased and never more
		if err := owned.Take(id, custody.Unknown); err != nil {
			h.log.Warn("it could not be recorded that this node writes the state of a group", "group", id, "error", err)
		}
	}
	return nil
}

// neverApplied reports whether a replica's files prove that its machine was never given a command or a snapshot.
func (h *Host) neverApplied(log *wire.GroupState) bool {
	if _, has := h.snapshots.Newest(log.Group); has || log.Err != nil || log.First > 1 || h.restores.Of(log.Group).Index != 0 {
		return false
	}
	for next := Index(1); next <= log.Last; {
		entries, err := h.store.Entries(log.Group, nil, next, log.Last+1, 4<<10)
		if err != nil || len(entries) == 0 || slices.ContainsFunc(entries, func(e wire.Entry) bool { return e.Kind == wire.EntryData }) {
			return false
		}
		next += Index(len(entries))
	}
	return true
}

// copyState keeps a copy of m's state, and takes the machine into custody.
func (h *Host) copyState(id GroupID, m Durable, applied Index) error {
	owned := custody.In(h.cfg.Dir)
	var path string
	var size int64
	err := h.callMachine(id, "Freeze", func() error {
		frozen, err := m.Freeze()
		if err != nil {
			return err
		}
		path, size, err = owned.Copy(id, frozen)
		return errors.Join(err, frozen.Close())
	})
	switch {
	case multiraft.Obstacle(err):
		return err
	case err != nil: // a damaged machine must still be repaired
		h.log.Warn("no copy could be kept of the state that a machine began with", "group", id, "error", err)
		size = custody.Unknown
	case applied > 0:
		h.log.Warn("a state machine has state that the log here does not account for: a copy is kept", "group", id, "applied", applied, "copy", path,
			"next", "delete the copy if you do not need it")
		size = custody.Unknown
	case size > 0:
		h.initialStates.Store(id, initialState{path, size})
	}
	return owned.Take(id, size)
}

// initialState is the copy of what a machine held at index 0.
type initialState struct {
	path string
	size int64
}

// initialService answers a group's id with the size of the state that its machine here began with.
var initialService = calls.NewService("flotilla.initial", calls.GroupID, calls.Record[initialReply](new(record.Codec)))

type initialReply struct {
	Known bool
	Bytes uint64
}

func (h *Host) serveInitial(_ context.Context, _ NodeID, id GroupID) (initialReply, error) {
	size, err := custody.In(h.cfg.Dir).Initial(id)
	return initialReply{Known: size != custody.Unknown, Bytes: uint64(max(size, 0))}, err
}

// watchInitialStates compares each initial state with those of the other voters, until they have all answered.
func (h *Host) watchInitialStates() {
	for pause.For(h.life, 2*h.cfg.ElectionTimeout) == nil {
		for id, state := range h.initialStates.Range {
			if h.compareInitial(id.(GroupID), state.(initialState)) {
				h.initialStates.CompareAndDelete(id, state)
			}
		}
	}
}

// compareInitial logs an error if another voter began with less state. The replica stays in service, because two versions of a
// program may also write an empty state differently.
func (h *Host) compareInitial(id GroupID, own initialState) (done bool) {
	ctx, cancel := context.WithTimeout(h.life, h.cfg.ElectionTimeout)
	defer cancel()
	done = true
	for _, peer := range h.placed(id).Members.Voters {
		if peer == h.NodeID() {
			continue
		}
		reply, err := initialService.Call(ctx, h.calls, peer, id)
		if err != nil {
			done = false
		} else if reply.Known && reply.Bytes < uint64(own.size) {
			h.alarms.Error("a state machine began with more state than another replica: that state is not replicated, and their answers may differ",
				"group", id, "bytes", own.size, "peer", peer, "peer_bytes", reply.Bytes, "copy", own.path,
				"next", "begin with empty machines, and pass existing state to Admin.FoundGroup")
			return true
		}
	}
	return done
}
