package host

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/util/guard"
	"flotilla/quictransport"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// This file keeps a program away from commands and states that a newer version of it has made. It
// guards four ways in: a node that starts, a command, an import, and a group of a new kind. All go
// by the two numbers in the local catalog, whose invariants are described at level.Machine.

// ErrMachineVersion says that Config.MachineVersion is below that of the cluster.
var ErrMachineVersion = errors.New("this program is too old for the cluster: run the newer one")

// MachineVersion returns the version of the program's state machines that every node knows, and
// whose commands may therefore be proposed.
func (h *Host) MachineVersion() uint32 { return h.catalog.View().Machine().Usable }

// requiredMachineVersion returns the version that every node's program must know. No command or
// state at this node is newer.
func (h *Host) requiredMachineVersion() uint32 { return h.catalog.View().Machine().Required }

// markedVersion returns the version with which the node joins and registers.
func (c *Config) markedVersion() string {
	return catalog.MarkVersion(level.MarkMachine(c.Version, c.MachineVersion))
}

// hasVet reports whether the program validates the commands of any of its own machines.
func (c *Config) hasVet() bool {
	for name, k := range c.Kinds {
		if k.Vet != nil && !c.isKeyspace(name) {
			return true
		}
	}
	return c.Vet != nil
}

// checkMachineVersion returns an error if the local catalog is ahead of the program.
func (h *Host) checkMachineVersion() error {
	if required := h.requiredMachineVersion(); required > h.cfg.MachineVersion {
		return fmt.Errorf("%w (the cluster is at machine version %d, and this program knows %d)",
			ErrMachineVersion, required, h.cfg.MachineVersion)
	}
	return nil
}

// handleOutdated fails the node, because a peer has refused its program as too old. The required
// version never falls, so one member's word is enough. But a node that a recovery has given up may
// know of a rise that the cluster has lost.
func (h *Host) handleOutdated(e quictransport.Event) {
	if slices.Contains(h.otherMembers(), e.Peer) {
		h.failWithDataGroups(fmt.Errorf("%w (%s)", ErrMachineVersion, closeErrorOf(e.Err).Text))
	}
}

// highestMark returns the highest NeedsVersion in err, which a Vet has returned. onlyMarks is false
// if err also refuses the command. errors.As would stop at the first mark, and so hide the rest.
func highestMark(err error) (highest catalog.NeedsVersion, onlyMarks bool) {
	var parts []error
	switch e := err.(type) {
	case nil:
		return 0, true
	case catalog.NeedsVersion:
		return e, true
	case interface{ Unwrap() []error }:
		parts = e.Unwrap()
	case interface{ WrappedErrors() []error }: // hashicorp/go-multierror
		parts = e.WrappedErrors()
	case interface{ Unwrap() error }:
		parts = []error{e.Unwrap()}
	}
	if !slices.ContainsFunc(parts, func(part error) bool { return part != nil }) {
		// An error that wraps nothing is a refusal, unless its method As makes it a mark.
		return errors.AsType[catalog.NeedsVersion](err)
	}

	for _, part := range parts {
		mark, isMark := highestMark(part)
		if !isMark {
			return 0, false
		}
		highest = max(highest, mark)
	}
	return highest, true
}

// vetWithVersion returns vet as the leader runs it. Its refusal is retryable, because the leader's
// catalog may be behind that of the proposer.
func (h *Host) vetWithVersion(vet func([]byte) error) func([]byte) error {
	if vet == nil {
		return nil
	}
	return func(command []byte) error {
		err := vet(command)
		if err == nil {
			return nil
		}
		needed, onlyMarks := highestMark(err)
		if !onlyMarks {
			return err
		}
		if uint32(needed) > h.cfg.MachineVersion {
			// No finalization can help, so the proposer must not wait for one.
			return fmt.Errorf("%w, but Config.MachineVersion is %d at the leader", needed, h.cfg.MachineVersion)
		}
		if uint32(needed) > h.MachineVersion() {
			return multiraft.NotYet(h.untilFinalized(needed.Error()))
		}
		return nil
	}
}

// checkCommandVersion refuses a command at the proposer, because the leader may run the old
// program, whose Vet does not know the command. It asks no other node: a version that this node
// does not know to be required is usable nowhere. Once it is required, every leader's Vet knows it.
// So outside an upgrade this calls no Vet.
func (g *Group) checkCommandVersion(command []byte) error {
	h := g.host
	if h.cfg.MachineVersion == 0 || g.id == wire.MetadataGroup {
		return nil
	}
	view := h.catalog.View()
	required := view.Machine().Required
	if required >= h.cfg.MachineVersion {
		return nil
	}

	entry, found := view.FindGroup(g.id)
	if !found {
		// Without the group's kind there is no Vet to ask. The caller catches up with group 0.
		return &Error{Code: wire.CodeUnknownGroup, Group: g.id, Detail: "the cluster has no such group"}
	}
	needed, refusal := h.vetAtProposer(entry.Kind, command)
	switch {
	case refusal != nil:
		detail := fmt.Sprint("the state machine cannot read this command: ", refusal)
		return &Error{Code: wire.CodeBadRequest, Group: g.id, Detail: detail}
	case uint32(needed) <= required:
		return nil
	case !view.AnyRegistered():
		return &Error{Code: wire.CodeNoLeader, Group: g.id, Detail: noVersionYet}
	}
	return &Error{Code: wire.CodeConflict, Group: g.id, Detail: h.untilFinalized(needed.Error())}
}

// noVersionYet is why something that needs a version waits until the founders have registered.
const noVersionYet = "the new cluster has no machine version yet"

// vetAtProposer returns the version with which the kind's Vet marks command, or why it refuses it.
// A refusal cannot be left to the leader, whose Vet may be the old one.
func (h *Host) vetAtProposer(kind string, command []byte) (needed catalog.NeedsVersion, refusal error) {
	k, err := h.cfg.kind(kind)
	if err != nil || k.Vet == nil || h.cfg.isKeyspace(kind) {
		return 0, nil
	}
	call := guard.Call
	if h.cfg.NoGoexit {
		call = guard.Catch
	}
	// Vet may keep the command, while the proposer may reuse its buffer.
	command = bytes.Clone(command)
	// The search calls methods of the program's error, so it is guarded too.
	refusal = call(func() error {
		verdict := k.Vet(command)
		if _, isForNow := verdict.(multiraft.NotYet); isForNow {
			// Only the leader knows whether the group takes commands yet.
			return nil
		}
		mark, onlyMarks := highestMark(verdict)
		if !onlyMarks {
			return errors.New(verdict.Error())
		}
		needed = mark
		return nil
	})
	return needed, refusal
}

// untilFinalized completes the refusal of something that needs a higher machine version.
func (h *Host) untilFinalized(refusal string) string {
	return fmt.Sprintf("%s, and the cluster is at %d: "+
		"once all nodes are upgraded, call Admin.FinalizeUpgrade or run `%s`",
		refusal, h.MachineVersion(), level.FinalizeCommand)
}

// exportedVersion returns the machine version that goes into an export of group id. The machines of
// group 0 and of keyspaces are flotilla's own, so any program can read their states.
func (h *Host) exportedVersion(id GroupID) uint32 {
	if id == wire.MetadataGroup || h.cfg.isKeyspace(h.catalogGroup(id).Kind) {
		return 0
	}
	return h.requiredMachineVersion()
}

// checkImportVersion refuses an export that some node of this cluster may be unable to read. It
// reads only the header of export, and returns a reader of the whole.
func (h *Host) checkImportVersion(export io.Reader) (io.Reader, error) {
	var header bytes.Buffer
	d, err := snapshotstream.NewDecoder(io.TeeReader(export, &header))
	if err != nil {
		return nil, err
	}
	if needed := d.Header().MachineVersion; needed > h.MachineVersion() {
		refusal := fmt.Sprintf("the export needs machine version %d", needed)
		return nil, &Error{Code: wire.CodeConflict, Detail: h.untilFinalized(refusal)}
	}
	return io.MultiReader(&header, export), nil
}

// findKindVersions sets h.kindVersions. A kind that Config.KindVersions lacks needs the version
// with which it came to this node. It must run before this start is counted.
func (h *Host) findKindVersions(context.Context) error {
	kinds := h.cfg.ownKinds()
	if len(kinds) == 0 && h.cfg.MachineVersion == 0 {
		return nil
	}
	// A program that has run here, and would have left a record, but has not, had no kinds.
	view := h.catalog.View()
	wouldBeRecorded := view.Incarnation > 0 && bootstrap.RecordsKinds(view)

	versions, err := machinestate.NoteKinds(h.cfg.Dir, kinds, h.cfg.MachineVersion, wouldBeRecorded)
	if err != nil {
		// A full disk must not keep the node from starting.
		h.log.Warn("it could not be recorded which kinds of state machines this program has", "error", err)
	}
	maps.Copy(versions, h.cfg.KindVersions)
	h.kindVersions = versions
	return nil
}

// checkKindVersion refuses a kind that the old program lacks, as long as a node can go back to that
// program. It is the callback steward.Config.CheckKindVersion.
func (h *Host) checkKindVersion(kind string) error {
	needed, view := h.kindVersions[kind], h.catalog.View()
	switch {
	case needed <= view.Machine().Usable:
		return nil
	case !view.AnyRegistered():
		return &Error{Code: wire.CodeNoLeader, Detail: noVersionYet}
	}
	refusal := fmt.Sprintf("the kind %q needs machine version %d", kind, needed)
	return &Error{Code: wire.CodeConflict, Detail: h.untilFinalized(refusal)}
}
