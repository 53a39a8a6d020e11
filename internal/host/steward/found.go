package steward

import (
	"context"
	"errors"
	"fmt"
	"io"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
)

// errAlreadyCreated cancels an import because another one has created the group meanwhile.
var errAlreadyCreated = errors.New("the group has been founded")

// FoundGroup returns the group of the given kind.
func (a *Admin) FoundGroup(ctx context.Context, kind string, write func(io.Writer) error) (wire.GroupID, error) {
	s := a.s
	if kind == "" {
		return 0, &wire.Error{
			Code:   wire.CodeBadRequest,
			Detail: "a founded group is identified by its kind: give it one of its own in Config.Kinds",
		}
	}
	if err := a.checkKind(ctx, kind); err != nil {
		return 0, err
	}

	// A new group begins with one voter, and gains others only by copying its state to them. So if
	// the group has several voters, its state is on several disks, and the call can return
	// immediately. That matters at an ordinary start of a node, which the wait below would hold up
	// while group 0 is unavailable or a voter is being replaced.
	g, exists := groupOfKind(s.cfg.Meta.View(), kind)
	if len(g.Members.Voters) > 1 {
		return g.ID, nil
	}
	if !exists && write != nil {
		if err := a.importFirstOfKind(ctx, kind, write); err != nil && !errors.Is(err, errAlreadyCreated) {
			return 0, err
		}
	}

	// Wait until the group exists and has all the voters that it should have (Placed). The errors
	// have CodeNoLeader only because retry tries again after that code.
	err := s.retry(ctx, func() error {
		v := s.cfg.Meta.View()
		g, exists = groupOfKind(v, kind)
		if !exists {
			return &wire.Error{
				Code:   wire.CodeNoLeader,
				Detail: fmt.Sprintf("no node has founded the group of kind %q yet", kind),
			}
		}
		if !placement.Placed(v, &g) {
			return &wire.Error{
				Code:   wire.CodeNoLeader,
				Group:  g.ID,
				Detail: "founded; not all of its voters have it yet",
			}
		}
		return nil
	})
	return g.ID, err
}

// importFirstOfKind creates the group by an import. An import stores the output of write on this
// node's disk (staging), has group 0 reserve a group id, and makes the first replica from the
// staged state. importFirstOfKind returns errAlreadyCreated if another import of the kind creates
// the group first.
func (a *Admin) importFirstOfKind(ctx context.Context, kind string, write func(io.Writer) error) error {
	// Before writing any state, wait for the imports of this kind that are under way. This import
	// has no id yet. Passing the highest possible id makes it wait for all others.
	if err := a.s.awaitTurn(ctx, kind, wire.MaxNumber); err != nil {
		return err
	}
	// Stop if this node knows that its catalog is out of date.
	if err := a.CheckMayAct(ctx); err != nil {
		return err
	}

	state, err := a.stageOutput(ctx, write)
	if err != nil {
		return stageError(err)
	}

	// FoundGroup itself waits for the voters.
	dontWait := func(context.Context, wire.GroupID) error { return nil }
	_, err = a.importStaged(ctx, catalog.Import{Kind: kind}, neverExpires, onlyOfKind{state}, dontWait)
	return err
}

// stageOutput streams the output of write to this node's disk. It returns once write has returned.
func (a *Admin) stageOutput(ctx context.Context, write func(io.Writer) error) (Staged, error) {
	r, w := io.Pipe()
	written := make(chan struct{})
	go func() {
		defer close(written)
		err := guard.Call(func() error { return write(w) })
		if err != nil { // wrap it: a bare io.EOF would pass for the end of the state
			err = fmt.Errorf("write the existing state: %w", err)
		}
		w.CloseWithError(err)
	}()
	state, err := a.s.cfg.StageState(ctx, r)
	r.CloseWithError(err) // if staging has failed, this unblocks write
	<-written
	return state, err
}

// onlyOfKind wraps a staged state that may become a group only if there is no group of its kind.
// importStaged recognizes the type, and calls awaitTurn once the import has its id.
type onlyOfKind struct{ Staged }

// awaitTurn makes concurrent imports of one kind take turns, so that only one creates a group. It
// waits until no import of the kind has an id below id, and returns errAlreadyCreated if there is a
// group of the kind.
//
// Group 0 reserves ids in rising order, and awaitTurn first brings this node's catalog up to date.
// So the later of two imports always sees the earlier one, or the group that the earlier one has
// created.
func (s *Steward) awaitTurn(ctx context.Context, kind string, id wire.GroupID) error {
	if err := s.retry(ctx, func() error { return s.cfg.Meta.CatchUp(ctx) }); err != nil {
		return err
	}
	return s.retry(ctx, func() error {
		v := s.cfg.Meta.View()
		if _, exists := groupOfKind(v, kind); exists {
			return errAlreadyCreated
		}
		for _, i := range v.Imports {
			if i.Kind == kind && i.ID < id {
				return &wire.Error{
					Code:   wire.CodeNoLeader,
					Group:  i.ID,
					Detail: fmt.Sprintf("node %d is founding it; if that node is gone, delete this group", i.Node),
				}
			}
		}
		return nil
	})
}

// groupOfKind returns the group of that kind with the lowest id.
func groupOfKind(v *catalog.View, kind string) (catalog.Group, bool) {
	for g := range v.Live() {
		if g.Kind == kind {
			return v.FindGroup(g.ID)
		}
	}
	return catalog.Group{}, false
}
