package machines

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/util/guard"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// This file keeps a program away from commands and states that a newer version of it has made. It
// guards four ways in: a node that starts, a command, an import, and a group of a new kind. All go
// by the two numbers in the local catalog, whose invariants are described at level.Machine.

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
func (r *Registry) vetWithVersion(vet func([]byte) error) func([]byte) error {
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
		if uint32(needed) > r.dir.Config.MachineVersion {
			// No finalization can help, so the proposer must not wait for one.
			return fmt.Errorf("%w, but Config.MachineVersion is %d at the leader", needed, r.dir.Config.MachineVersion)
		}
		if uint32(needed) > r.usableVersion() {
			return multiraft.NotYet(r.untilFinalized(needed.Error()))
		}
		return nil
	}
}

// CheckCommandVersion refuses a command at the proposer, because the leader may run the old
// program, whose Vet does not know the command. It asks no other node: a version that this node
// does not know to be required is usable nowhere. Once it is required, every leader's Vet knows it.
// So outside an upgrade this calls no Vet.
func (r *Registry) CheckCommandVersion(id wire.GroupID, command []byte) error {
	if r.dir.Config.MachineVersion == 0 || id == wire.MetadataGroup {
		return nil
	}
	view := r.dir.Catalog.View()
	required := view.Machine().Required
	if required >= r.dir.Config.MachineVersion {
		return nil
	}

	entry, found := view.FindGroup(id)
	if !found {
		// Without the group's kind there is no Vet to ask. The caller catches up with group 0.
		return &wire.Error{Code: wire.CodeUnknownGroup, Group: id, Detail: "the cluster has no such group"}
	}
	needed, refusal := r.vetAtProposer(entry.Kind, command)
	switch {
	case refusal != nil:
		detail := fmt.Sprint("the state machine cannot read this command: ", refusal)
		return &wire.Error{Code: wire.CodeBadRequest, Group: id, Detail: detail}
	case uint32(needed) <= required:
		return nil
	case !view.AnyRegistered():
		return &wire.Error{Code: wire.CodeNoLeader, Group: id, Detail: noVersionYet}
	}
	return &wire.Error{Code: wire.CodeConflict, Group: id, Detail: r.untilFinalized(needed.Error())}
}

// noVersionYet is why something that needs a version waits until the founders have registered.
const noVersionYet = "the new cluster has no machine version yet"

// vetAtProposer returns the version with which the kind's Vet marks command, or why it refuses it.
// A refusal cannot be left to the leader, whose Vet may be the old one.
func (r *Registry) vetAtProposer(kind string, command []byte) (needed catalog.NeedsVersion, refusal error) {
	k, err := r.dir.Config.KindOf(kind)
	if err != nil || k.Vet == nil || r.dir.Config.IsKeyspace(kind) {
		return 0, nil
	}
	call := guard.Call
	if r.dir.Config.NoGoexit {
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
func (r *Registry) untilFinalized(refusal string) string {
	return fmt.Sprintf("%s, and the cluster is at %d: "+
		"once all nodes are upgraded, call Admin.FinalizeUpgrade or run `%s`",
		refusal, r.usableVersion(), level.FinalizeCommand)
}

// CheckImportVersion refuses an export that some node of this cluster may be unable to read. It
// reads only the header of export, and returns a reader of the whole.
func (r *Registry) CheckImportVersion(export io.Reader) (io.Reader, error) {
	var header bytes.Buffer
	d, err := snapshotstream.NewDecoder(io.TeeReader(export, &header))
	if err != nil {
		return nil, err
	}
	if needed := d.Header().MachineVersion; needed > r.usableVersion() {
		refusal := fmt.Sprintf("the export needs machine version %d", needed)
		return nil, &wire.Error{Code: wire.CodeConflict, Detail: r.untilFinalized(refusal)}
	}
	return io.MultiReader(&header, export), nil
}

// CheckKindVersion refuses a kind that the old program lacks, as long as a node can go back to that
// program. It is the callback steward.Config.CheckKindVersion.
func (r *Registry) CheckKindVersion(kind string) error {
	needed, view := r.dir.KindVersions[kind], r.dir.Catalog.View()
	switch {
	case needed <= view.Machine().Usable:
		return nil
	case !view.AnyRegistered():
		return &wire.Error{Code: wire.CodeNoLeader, Detail: noVersionYet}
	}
	refusal := fmt.Sprintf("the kind %q needs machine version %d", kind, needed)
	return &wire.Error{Code: wire.CodeConflict, Detail: r.untilFinalized(refusal)}
}

// usableVersion returns the machine version whose commands may be proposed.
func (r *Registry) usableVersion() uint32 { return r.dir.Catalog.View().Machine().Usable }
