package steward

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/raft/wire"
)

// CreateGroup creates a group, and returns its id once group 0 has committed the creation. kind
// names the group's state machine, and is "" for the default one. For an unknown kind, the error is
// CodeBadRequest.
//
// If voters is empty, CreateGroup chooses as many nodes as the replication factor says. It prefers
// nodes that are up, lie in different zones, and have few replicas. If too few nodes are up to form
// a majority, the error is CodeConflict. In any case, the cluster's automatic placement may move
// the replicas later.
func (a *Admin) CreateGroup(ctx context.Context, kind string, voters []wire.NodeID) (wire.GroupID, error) {
	if err := a.s.cfg.Imports.Knows(kind); err != nil {
		return 0, &wire.Error{Code: wire.CodeBadRequest, Cause: err}
	}
	leaveChooser := a.s.chooser.enter()
	defer leaveChooser()

	var made wire.GroupID
	// The first function makes the change to propose from a view of the catalog. The second gets
	// the result, whose Value is the id of the new group.
	err := a.decideAndProposeResult(ctx, func(v *catalog.View) (catalog.Change, error) {
		if len(voters) == 0 {
			return a.s.newGroup(v, kind)
		}
		wanted := slices.Sorted(slices.Values(voters))
		for _, id := range wanted {
			if _, err := findNode(v, id); err != nil {
				return nil, err
			}
		}
		return catalog.CreateGroup{Kind: kind, Voters: wanted}, nil
	}, func(r catalog.Result) { made = wire.GroupID(r.Value) })
	return made, err
}

// CreateGroups creates n groups of a kind, and returns their sorted ids. It is faster than
// CreateGroup, because it puts hundreds of groups into one commit. Replicas and preferred leaders
// are spread over the nodes. If the cluster has no room for n more groups, the error is
// CodeConflict.
//
// It is not atomic. With an error, it returns the groups that are known to be created. If the error
// is CodeUnknownOutcome, further groups may have been created.
func (a *Admin) CreateGroups(ctx context.Context, kind string, n int) ([]wire.GroupID, error) {
	if err := a.s.cfg.Imports.Knows(kind); err != nil {
		return nil, &wire.Error{Code: wire.CodeBadRequest, Cause: err}
	}
	if err := a.s.cfg.Administrable(); err != nil {
		return nil, err
	}

	v := a.s.cfg.Meta.View()
	switch capacity := v.RoomForGroups(); {
	case n < 0:
		return nil, &wire.Error{Code: wire.CodeBadRequest, Detail: "the number of groups is negative"}
	case n > capacity:
		return nil, &wire.Error{
			Code:   wire.CodeConflict,
			Detail: fmt.Sprintf("the cluster has room for %d more groups", capacity),
		}
	}
	leaveChooser := a.s.chooser.enter()
	defer leaveChooser()

	var commands []catalog.Change
	for range n {
		c, err := a.s.newGroup(v, kind)
		if err != nil {
			return nil, err
		}
		commands = append(commands, c)
	}

	results, err := a.s.proposeAll(ctx, commands)
	var made []wire.GroupID
	for _, r := range results {
		if r.Outcome == catalog.Done {
			made = append(made, wire.GroupID(r.Value))
		} else if err == nil {
			err = &wire.Error{Code: wire.CodeConflict, Detail: r.Outcome.String()}
		}
	}
	slices.Sort(made)
	return made, err
}

// sharedChooser lets concurrent calls that create groups share a placement.Chooser. A chooser
// counts the replicas on each node once, and then picks nodes for one new group after another,
// adding each pick to its counts. If each call had a chooser of its own, it would repeat the
// counting. It would also miss the picks of the other calls, which are not in the catalog yet, and
// so choose the same nodes.
type sharedChooser struct {
	mu      sync.Mutex
	calls   int
	chooser *placement.Chooser
}

// enter registers a call until leave is called. The chooser is dropped when the last call leaves.
func (b *sharedChooser) enter() (leave func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.calls++
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.calls--
		if b.calls == 0 {
			b.chooser = nil
		}
	}
}

// next chooses the members of one more group, and returns the command that creates it. It starts a
// new chooser if the catalog's nodes or settings have changed (Fits), or if the conditions c, such
// as which nodes are down, have changed.
func (b *sharedChooser) next(v *catalog.View, c placement.Conditions, kind string) catalog.CreateGroup {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.chooser == nil || !b.chooser.Fits(v) || !b.chooser.Conditions().Equal(c) {
		b.chooser = c.NewChooser(v)
	}
	return b.chooser.Next(kind)
}

// newGroup chooses the members of a new group, and returns the command that creates it. It refuses
// the group if a majority of the chosen voters is down, since the group could elect no leader. But
// if this node does not even reach a majority of group 0, it may itself be the one that is cut off.
// Then it does not refuse, and lets the proposal succeed or fail.
func (s *Steward) newGroup(v *catalog.View, kind string) (catalog.CreateGroup, error) {
	// The chooser avoids nodes that are unreachable (Down), have no disk space (Full), or have
	// little of it left (Tight).
	conditions := placement.Conditions{
		Down:  placement.Down(v, s.alive()),
		Full:  s.fullNodes(),
		Tight: s.loadState.lastResults().Tight,
	}
	c := s.chooser.next(v, conditions, kind)
	meta, _ := v.FindGroup(wire.MetadataGroup)
	// Decides reports whether a majority of the given nodes is up.
	if len(c.Voters) > 0 && !conditions.Decides(c.Voters) && conditions.Decides(meta.Members.Voters) {
		return c, &wire.Error{Code: wire.CodeConflict, Detail: fmt.Sprintf(
			"too few nodes are available for a quorum of %d voters: start nodes %v, or end a drain",
			len(c.Voters),
			conditions.Down,
		)}
	}
	return c, nil
}
