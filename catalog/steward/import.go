package steward

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/birth"
	"flotilla/catalog/placement"
	"flotilla/internal/testutil/crashpoint"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// Importer creates replicas from exported states. An import makes a new group from such a state, in
// these steps:
//
//  1. Stage stores and verifies the state on this node's disk.
//  2. catalog.BeginImport reserves an id for the group.
//  3. Make creates the first replica here, with this node as the only voter.
//  4. Once that replica leads, catalog.EndImport puts the group into the catalog. Placement then
//     adds its other voters.
//
// If the process fails between 2 and 4, the steward's Decide cancels the import. That leaves a
// tombstone, the catalog's record of a deleted group, which has the files removed. The calls of
// crashpoint.Here mark the places where tests end the process.
type Importer interface {
	// Knows returns an error if this node cannot create a group of that kind.
	Knows(kind string) error
	// Stage reads an export to its end and keeps its state, verified, with this node as the
	// only member.
	Stage(ctx context.Context, r io.Reader) (Staged, error)
	// Make creates this node's replica of a group that is being imported. It returns when log and
	// machine hold the state. After an error, orphaned files are removed once the group has a
	// tombstone.
	Make(ctx context.Context, i *catalog.Import, state Staged) error
}

// Staged is a complete, verified state on this node's disk that belongs to no group yet.
type Staged interface {
	// Adopt installs it as the newest snapshot of group id, durable when it returns.
	Adopt(id wire.GroupID) (wire.Snapshot, error)
	// Discard deletes it; after Adopt it does nothing.
	Discard() error
}

// ImportGroup creates a group from the output of Group.Export, from this or another cluster, and
// returns its id. kind is as in CreateGroup, and the machine must be a Snapshotter. This node reads
// and verifies all of r before it proposes anything, and then creates the first replica. The call
// returns when the state has reached all wanted voters.
//
// An error with an id means that the group exists and serves, but ctx ended before it had all
// its voters.
//
// An error with id 0 means that the import is undone, even after a crash, and leaves at most a
// tombstone. The one exception is CodeUnknownOutcome. Errors of r are returned unchanged. The
// codes are:
//   - CodeBadRequest: r is no export, is damaged or truncated, is an export of group 0, or the
//     machine cannot restore it.
//   - CodeStorage: the disk has no space for it.
//   - CodeConflict: the import was refused, or the group was deleted meanwhile.
//   - CodeUnknownOutcome: ctx ended during the last step. Host.Groups shows whether the
//     group exists.
func (a *Admin) ImportGroup(ctx context.Context, kind string, r io.Reader) (wire.GroupID, error) {
	if err := a.s.cfg.Administrable(); err != nil {
		return 0, err
	}
	if err := a.s.cfg.Imports.Knows(kind); err != nil {
		return 0, &wire.Error{Code: wire.CodeBadRequest, Cause: err}
	}
	state, err := a.s.cfg.Imports.Stage(ctx, r)
	if err != nil {
		return 0, stageError(err)
	}
	return a.importStaged(ctx, catalog.Import{Kind: kind}, 0, state, func(id wire.GroupID) error {
		return a.s.awaitVoters(ctx, id)
	})
}

// importStaged creates a group from state, with the kind and name in i. If until is not 0, the
// group is a keyspace that is to replace another, and is deleted at that Unix time unless it has
// done so. Once the group exists, importStaged calls await, which waits for as many voters as the
// caller needs.
func (a *Admin) importStaged(
	ctx context.Context,
	i catalog.Import,
	until int64,
	state Staged,
	await func(wire.GroupID) error,
) (wire.GroupID, error) {
	defer func() { _ = state.Discard() }() // if this fails, the next start removes the files
	i.Node = a.s.cfg.Self
	// The token identifies this attempt in the catalog. NewGeneration is used only as a source of a
	// random number that is not 0.
	i.Token = uint64(birth.NewGeneration())
	a.s.setImportRunning(i.Token, true)
	defer func() { a.s.touch(i.ID) }() // have Decide remove the files of a failed import
	defer a.s.setImportRunning(i.Token, false)
	if err := a.s.importState(ctx, &i, until, state); err != nil {
		return 0, err
	}

	crashpoint.Here(crashpoint.ImportEnded)
	err := await(i.ID)
	if g, _ := a.s.cfg.Meta.View().FindGroup(i.ID); g.Deleted && i.Name != "" {
		return 0, &wire.Error{
			Code:   wire.CodeConflict,
			Group:  i.ID,
			Detail: "the keyspace was deleted while it was imported",
		}
	}
	return i.ID, err
}

// stageError gives an error of Importer.Stage its code.
func stageError(err error) error {
	switch {
	case errors.Is(err, snapshotstream.ErrCorrupt) ||
		errors.Is(err, snapshotstream.ErrHeader) ||
		errors.As(err, new(*snapshotstream.VersionError)):
		return &wire.Error{Code: wire.CodeBadRequest, Cause: err, Detail: "it cannot be imported"}
	case errors.Is(err, wire.ErrNoSpace):
		return &wire.Error{Code: wire.CodeStorage, Cause: err, Detail: "it cannot be imported"}
	}
	return err
}

// setImportRunning records whether this process is running an import. Decide cancels an unfinished
// import that is no longer running.
func (s *Steward) setImportRunning(token uint64, on bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if on {
		s.mu.imports[token] = true
		return
	}
	delete(s.mu.imports, token)
	s.Wake()
}

func (s *Steward) isImportRunning(token uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.imports[token]
}

// importState reserves an id, creates the replica, waits until it leads, and registers the group in
// the catalog.
func (s *Steward) importState(ctx context.Context, i *catalog.Import, until int64, state Staged) error {
	crashpoint.Here(crashpoint.ImportStaged)
	begun, err := s.proposeUntilDone(ctx, catalog.BeginImport{
		Kind:  i.Kind,
		Node:  i.Node,
		Token: i.Token,
		Name:  i.Name,
	})
	if begun.Outcome == catalog.RefusedName {
		return nameTaken(i.Name, wire.GroupID(begun.Value))
	}

	id, err := ImportReserved(begun, err)
	if err != nil {
		return err
	}

	crashpoint.Here(crashpoint.ImportReserved)
	i.ID = id
	// A state of type onlyOfKind, from Admin.FoundGroup, may become a group only if there is none
	// of its kind. So first wait for the imports of that kind with lower ids.
	if _, only := state.(onlyOfKind); only {
		if err := s.awaitTurn(ctx, i.Kind, id); err != nil {
			return err
		}
	}
	if err := s.cfg.Imports.Make(ctx, i, state); err != nil {
		// Cancel the import (EndImport without Made), to free the name for the caller's next
		// attempt. If this fails, Decide cancels it a moment later.
		if i.Name != "" {
			_, _ = s.propose(ctx, catalog.EndImport{ID: i.ID, Token: i.Token})
		}
		return err
	}

	// A barrier succeeds once the new replica leads and has committed an entry.
	err = s.retry(ctx, func() error { return s.cfg.Engine.Barrier(ctx, i.ID) })
	if err != nil {
		return err
	}

	crashpoint.Here(crashpoint.ImportMade)
	r, err := s.proposeUntilDone(ctx, catalog.EndImport{
		ID:    i.ID,
		Token: i.Token,
		Made:  true,
		Until: until,
	})
	return ImportEnded(s.cfg.Meta.View(), i.ID, r, err)
}

// ImportReserved turns the result of catalog.BeginImport into the id of the new group.
func ImportReserved(r catalog.Result, err error) (wire.GroupID, error) {
	if err != nil {
		return 0, err
	}
	if r.Outcome.Refused() {
		return 0, &wire.Error{
			Code:   wire.CodeConflict,
			Detail: "nothing can be imported at this node now: " + r.Outcome.String(),
		}
	}
	return wire.GroupID(r.Value), nil
}

// ImportEnded turns the result of catalog.EndImport into the result of the import. view must be
// taken after the command. A refusal counts as success if the group exists: an earlier attempt was
// applied and its answer was lost.
func ImportEnded(view *catalog.View, id wire.GroupID, r catalog.Result, err error) error {
	if err != nil {
		return &wire.Error{
			Code:   wire.CodeUnknownOutcome,
			Group:  id,
			Cause:  err,
			Detail: "it is not known whether the group was created",
		}
	}
	if g, found := view.FindGroup(id); r.Outcome.Refused() && (!found || g.Deleted) {
		return &wire.Error{
			Code:   wire.CodeConflict,
			Group:  id,
			Detail: "it was deleted, or its node was removed, during the import",
		}
	}
	return nil
}

// ImportRetries reports whether an import repeats a step that returned err.
func ImportRetries(err error) bool {
	var refused *wire.Error
	return errors.As(err, &refused) &&
		refused.Retryable() &&
		refused.Code != wire.CodeStopped &&
		refused.Code != wire.CodeQuarantined
}

// awaitVoters waits until a new group has all its wanted voters.
func (s *Steward) awaitVoters(ctx context.Context, id wire.GroupID) error {
	// Placed reports whether the group has its wanted members. Its answer depends on the topology,
	// so it is asked only once for each version of that. CodeNoLeader is returned only because
	// retry repeats after it.
	checkedVersion := uint64(0)
	return s.retry(ctx, func() error {
		v := s.cfg.Meta.View()
		g, _ := v.FindGroup(id)
		if g.Deleted || v.Topology.Version != checkedVersion && placement.Placed(v, &g) {
			return nil
		}
		checkedVersion = v.Topology.Version
		return &wire.Error{
			Code:   wire.CodeNoLeader,
			Group:  id,
			Detail: "imported; not all of its voters have it yet",
		}
	})
}

// proposeUntilDone proposes c until it gets a result. c must be safe to apply twice.
func (s *Steward) proposeUntilDone(ctx context.Context, c catalog.Change) (r catalog.Result, err error) {
	err = s.retry(ctx, func() (err error) {
		r, err = s.propose(ctx, c)
		return err
	})
	return r, err
}

// retry repeats do while ImportRetries allows it, until ctx ends or the steward stops. It
// returns the last error.
func (s *Steward) retry(ctx context.Context, do func() error) error {
	backoff := time.NewTicker(ImportPause)
	defer backoff.Stop()
	for {
		err := do()
		if !ImportRetries(err) {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-s.stopped:
			return err
		case <-backoff.C:
		}
	}
}

// Gate wraps validate, which may be nil, so that it refuses all commands until the import of group
// id has finished. An unfinished import can be cancelled, which would lose acknowledged commands.
func Gate(view func() *catalog.View, id wire.GroupID, validate func([]byte) error) func([]byte) error {
	return func(command []byte) error {
		if !placement.Open(view(), id) {
			return fmt.Errorf("group %d is being imported, or was", id)
		}
		if validate == nil {
			return nil
		}
		return validate(command)
	}
}
