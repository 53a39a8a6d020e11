package steward

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/util/backoff"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// Importer creates replicas from exported states. An import makes a new group from such a state, in
// these steps:
//
//  1. Stage stores and verifies the state on this node's disk.
//  2. The command catalog.BeginImport, in the log of group 0, reserves an id for the group.
//  3. Make creates the first replica here, with this node as the only voter.
//  4. Once that replica leads, the command catalog.EndImport puts the group into the catalog. The
//     cluster then adds its other voters, as for any group that has too few.
//
// The steward calls Decide again and again, to compare the catalog with this node. If an import
// stops between 2 and 4, for example by a crash, Decide finds it and cancels it. That leaves a
// tombstone, the catalog's record of a deleted group. The steward removes the files of any group
// that has a tombstone.
//
// The calls of crashpoint.Here mark the places where tests end the process.
type Importer interface {
	// Knows returns an error if this node cannot create a group of that kind.
	Knows(kind string) error
	// Stage reads an export to its end, verifies it, and stores its state, with this node as the
	// only member.
	Stage(ctx context.Context, r io.Reader) (Staged, error)
	// Make creates this node's replica of a group that is being imported. It returns when log and
	// machine hold the state. After an error it may leave files behind, which are removed once the
	// group has a tombstone.
	Make(ctx context.Context, i *catalog.Import, state Staged) error
}

// Staged is a complete, verified state on this node's disk that belongs to no group yet.
type Staged interface {
	// Adopt durably installs the state as the newest snapshot of group id.
	Adopt(id wire.GroupID) (wire.Snapshot, error)
	// Discard deletes the state. After Adopt it does nothing.
	Discard() error
}

// ImportGroup creates a group from the output of Group.Export, from this or another cluster, and
// returns its id. kind is as in CreateGroup, and the machine must be a Snapshotter.
func (a *Admin) ImportGroup(ctx context.Context, kind string, r io.Reader) (wire.GroupID, error) {
	if err := a.CheckMayAct(ctx); err != nil {
		return 0, err
	}
	if err := a.checkKind(ctx, kind); err != nil {
		return 0, err
	}
	state, err := a.s.cfg.Imports.Stage(ctx, r)
	if err != nil {
		return 0, stageError(err)
	}
	return a.importStaged(ctx, catalog.Import{Kind: kind}, neverExpires, state, a.s.awaitVoters)
}

// neverExpires is the argument until of importStaged for a group that has no time of deletion.
const neverExpires = 0

// importStaged creates a group from state, with the kind and name in i. Only a keyspace has a name.
// Once the group exists, importStaged calls await, which waits for as many voters as the
// caller needs.
//
// Unless until is neverExpires, the group is a keyspace that is to replace another one later. It is
// deleted at that Unix time, unless it has replaced the other by then.
func (a *Admin) importStaged(
	ctx context.Context,
	i catalog.Import,
	until int64,
	state Staged,
	await func(context.Context, wire.GroupID) error,
) (wire.GroupID, error) {
	defer func() { _ = state.Discard() }() // if this fails, the next start removes the files
	// The commands that make a keyspace have no deadline, because its state may be large.
	if i.Name != "" {
		var stop func()
		ctx, stop = a.s.whileCatalogInReach(ctx)
		defer stop()
	}
	i.Node = a.s.cfg.Self
	// The token identifies this attempt in the catalog. NewGeneration is used only as a source of a
	// random number that is not 0.
	i.Token = uint64(bootstrap.NewGeneration())
	a.s.setImportRunning(i.Token, true)
	// makes Decide check the group soon, and clean up after a failure
	defer func() { a.s.touch(i.ID) }()
	defer a.s.setImportRunning(i.Token, false)
	if err := a.s.makeFirstReplica(ctx, &i, state); err != nil {
		return 0, err
	}
	tenant := a.s.cfg.Meta.View().TenantOfImport(&i)
	err := a.s.endImport(ctx, &i, until)
	hasEnded := err == nil
	if hasEnded {
		crashpoint.Here(crashpoint.ImportEnded)
		err = await(ctx, i.ID)
	}

	v := a.s.cfg.Meta.View()
	switch g, _ := v.FindGroup(i.ID); {
	case g.Deleted && (hasEnded || tenant != 0) && hasSuccessor(v, i.Name, tenant):
		// The import waits for all voters, but a majority is enough to replace the keyspace, as the
		// first copy of a follower does at once.
		return i.ID, nil
	case !hasEnded:
		return 0, err
	case g.Deleted && i.Name != "":
		return 0, &wire.Error{
			Code:   wire.CodeConflict,
			Group:  i.ID,
			Detail: "the keyspace was deleted while it was imported",
		}
	}
	return i.ID, err
}

// hasSuccessor reports whether a keyspace of this tenant has name. If tenant is 0, which stands for
// an unknown one, any keyspace counts.
func hasSuccessor(v *catalog.View, name string, tenant uint64) bool {
	owner, isTaken := v.Keyspace(name)
	return isTaken && (tenant == 0 || v.TenantOf(owner) == tenant)
}

// stageError wraps an error of Importer.Stage in a *wire.Error with a fitting code. It returns
// other errors, such as those of the reader, unchanged.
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

// makeFirstReplica reserves an id, creates the replica, and waits until it leads.
func (s *Steward) makeFirstReplica(ctx context.Context, i *catalog.Import, state Staged) error {
	crashpoint.Here(crashpoint.ImportStaged)
	begun, err := s.proposeUntilDone(ctx, catalog.BeginImport{
		Kind:  i.Kind,
		Node:  i.Node,
		Token: i.Token,
		Name:  i.Name,

		Provenance: i.Provenance,
	})
	switch begun.Outcome {
	case catalog.RefusedName:
		return nameTaken(i.Name, wire.GroupID(begun.Value))
	case catalog.RefusedReserved:
		return nameReserved(i.Name)
	}

	id, err := ImportReserved(begun, err)
	if err != nil {
		return err
	}

	crashpoint.Here(crashpoint.ImportReserved)
	i.ID = id
	// Admin.FoundGroup wraps its state in the type onlyOfKind. Such a state may become a group only
	// if no group of its kind exists. awaitTurn waits for the concurrent imports of that kind that
	// have lower ids, and fails if there is such a group then.
	if _, only := state.(onlyOfKind); only {
		if err := s.awaitTurn(ctx, i.Kind, id); err != nil {
			return err
		}
	}
	if err := s.cfg.Imports.Make(ctx, i, state); err != nil {
		// If the import has reserved a name, cancel it now (EndImport without Made), so that the
		// name is free for the caller's next attempt. In any other case, or if this fails, Decide
		// cancels it a moment later.
		if i.Name != "" {
			_, _ = s.propose(ctx, catalog.EndImport{ID: i.ID, Token: i.Token})
		}
		return err
	}

	// Barrier commits an empty entry, so it succeeds once the new replica leads.
	return s.retry(ctx, func() error { return s.cfg.Engine.Barrier(ctx, i.ID) })
}

// endImport registers the group in the catalog.
func (s *Steward) endImport(ctx context.Context, i *catalog.Import, until int64) error {
	crashpoint.Here(crashpoint.ImportMade)
	r, err := s.proposeUntilDone(ctx, catalog.EndImport{
		At:    time.Now().UnixMilli(),
		ID:    i.ID,
		Token: i.Token,
		Made:  true,
		Until: until,
	})
	return ImportEnded(s.cfg.Meta.View(), i.ID, r, err)
}

// ImportReserved returns the id of the new group from r, the result of catalog.BeginImport. err is
// the error of proposing that command.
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

// ImportEnded returns the outcome of an import, given the result r and the error of proposing
// catalog.EndImport. view must be a catalog from after that command. A refusal counts as success if
// the group exists, because then an earlier attempt was applied and only its answer was lost.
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

// awaitVoters waits until a new group has all the voters that are planned for it, or is deleted.
func (s *Steward) awaitVoters(ctx context.Context, id wire.GroupID) error {
	// Placed reports whether the group has its planned members. Its answer can change only with the
	// catalog's topology, so it is asked only once for each version of that. The error below has
	// CodeNoLeader only because that code makes retry try again.
	checkedVersion := uint64(0)
	return s.retry(ctx, func() error {
		v := s.cfg.Meta.View()
		g, _ := v.FindGroup(id)
		if g.Deleted || (v.Topology.Version != checkedVersion && placement.Placed(v, &g)) {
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
	delays := backoff.New(firstImportPause, ImportPause)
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
		case <-time.After(delays.Next()):
		}
	}
}

// Gate wraps validate, a function that checks commands for group id and may be nil. The result also
// refuses all commands until the group's import has finished. An unfinished import can be
// cancelled, which would lose acknowledged commands.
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
