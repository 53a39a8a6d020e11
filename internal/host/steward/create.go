package steward

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// CreateGroup creates a group, and returns its id once group 0 has committed the creation. kind
// names the group's state machine, and is "" for the default one.
func (a *Admin) CreateGroup(ctx context.Context, kind string, voters []wire.NodeID) (wire.GroupID, error) {
	if err := a.checkKind(ctx, kind); err != nil {
		return 0, err
	}
	leaveChooser := a.s.chooser.enter()
	defer leaveChooser()

	var made wire.GroupID
	// The first function makes the change to propose from a view of the catalog. The second gets
	// the result, whose Value is the id of the new group.
	err := a.decideAndProposeResult(ctx, func(v *catalog.View) (catalog.Change, error) {
		return a.s.newGroupOn(v, kind, voters)
	}, func(r catalog.Result) { made = wire.GroupID(r.Value) })
	return made, err
}

// EnsureGroup is like CreateGroup, but the caller chooses the id.
func (a *Admin) EnsureGroup(ctx context.Context, id wire.GroupID, kind string, voters []wire.NodeID) error {
	if id == wire.MetadataGroup {
		return &wire.Error{Code: wire.CodeBadRequest, Detail: "the ids of data groups begin at 1"}
	}
	if err := a.checkKind(ctx, kind); err != nil {
		return err
	}
	leaveChooser := a.s.chooser.enter()
	defer leaveChooser()

	proposed := false
	err := a.decideAndPropose(ctx, func(v *catalog.View) (catalog.Change, error) {
		if exists, err := checkOwnID(v, id, kind); exists || err != nil {
			return nil, err
		}
		create, err := a.s.newGroupOn(v, kind, voters)
		create.ID = id
		proposed = err == nil
		return create, err
	})
	if err == nil || !proposed || wire.CodeOf(err) != wire.CodeConflict {
		return err
	}

	// Group 0 has refused the command. It does that also if another call, or an earlier attempt of
	// this caller, has created the group with other voters. A current catalog tells what happened.
	refusal := err
	_, err = a.decideCurrent(ctx, func(v *catalog.View) (catalog.Change, error) {
		if exists, err := checkOwnID(v, id, kind); exists || err != nil {
			return nil, err
		}
		return nil, refusal
	})
	return err
}

// checkKind returns why no group of a kind may be created, or nil.
func (a *Admin) checkKind(ctx context.Context, kind string) error {
	s := a.s
	if err := s.cfg.Imports.Knows(kind); err != nil {
		return &wire.Error{Code: wire.CodeBadRequest, Cause: err}
	}
	if s.checkKindVersion(kind) == nil {
		return nil
	}
	// This node may have missed that the upgrade is final, as at its start.
	return s.retry(ctx, func() error {
		if err := s.cfg.Meta.CatchUp(ctx); err != nil {
			return err
		}
		return s.checkKindVersion(kind)
	})
}

// checkKindVersion refuses a kind that some node may lack. One that has a group is in use already,
// and a program must be able to find that group at each start.
func (s *Steward) checkKindVersion(kind string) error {
	if s.cfg.CheckKindVersion == nil {
		return nil
	}
	refusal := s.cfg.CheckKindVersion(kind)
	if refusal == nil {
		return nil
	}
	if _, inUse := groupOfKind(s.cfg.Meta.View(), kind); inUse {
		return nil
	}
	return refusal
}

// checkOwnID reports whether v has a plain group of this id and kind. If it has none, the error
// says why none can be created, or is nil.
func checkOwnID(v *catalog.View, id wire.GroupID, kind string) (exists bool, err error) {
	refuse := func(code wire.Code, format string, args ...any) (bool, error) {
		return false, &wire.Error{Code: code, Group: id, Detail: fmt.Sprintf(format, args...)}
	}
	g, found := v.FindGroup(id)
	_, importing := v.FindImport(id)
	firstFree := v.Recovery().FirstFree
	limit := max(v.Spent, firstFree) + ownIDRange
	gap, isSweepable := v.GapBefore(id)

	switch {
	case g.Deleted:
		return refuse(wire.CodeConflict, "it was deleted, and an id is never used again")
	case g.Name != "":
		return refuse(wire.CodeConflict, "it is the keyspace %s", g.Name)
	case g.PlainName != "":
		return refuse(wire.CodeConflict, "it is the named group %q", g.PlainName)
	case found && g.Kind != kind:
		return refuse(wire.CodeConflict, "it exists with the kind %q", g.Kind)
	case found:
		return true, nil
	case importing:
		return refuse(wire.CodeConflict, "an import has taken this id")
	case id < firstFree:
		return refuse(wire.CodeConflict, "a recovery of group 0 has skipped this id: use ids from %d on", firstFree)
	case id >= limit:
		return refuse(wire.CodeBadRequest, "the id is too high: use ids below %d", limit)
	case v.RoomForGroups() <= 0:
		return refuse(wire.CodeConflict, "the cluster has no room for more groups; deleted ones may count too")
	case v.RoomForGroups() <= gapReserve && !isSweepable:
		return refuse(wire.CodeConflict,
			"the cluster has no room for more groups with ids that a restore has skipped, where deleted ones count too: "+
				"finalize the upgrade")
	case v.RoomForGroups() <= gapReserve && id > gap:
		return refuse(wire.CodeConflict,
			"the cluster has no room for more groups above an unused id, where deleted ones count too: use id %d",
			gap)
	}
	return false, nil
}

// CreateGroups creates n groups of a kind, and returns their sorted ids.
func (a *Admin) CreateGroups(ctx context.Context, kind string, n int) ([]wire.GroupID, error) {
	if err := a.checkKind(ctx, kind); err != nil {
		return nil, err
	}
	if err := a.CheckMayAct(ctx); err != nil {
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
func (b *sharedChooser) next(
	v *catalog.View,
	c placement.Conditions,
	kind string,
	replication uint64,
) catalog.CreateGroup {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.chooser == nil || !b.chooser.Fits(v) || !b.chooser.Conditions().Equal(c) {
		b.chooser = c.NewChooser(v)
	}
	return b.chooser.NextOfSize(kind, replication)
}

// newGroup chooses the members of a new group, and returns the command that creates it. It refuses
// the group if a majority of the chosen voters is down, since the group could elect no leader. But
// if this node does not even reach a majority of group 0, it may itself be the one that is cut off.
// Then it does not refuse, and lets the proposal succeed or fail.
func (s *Steward) newGroup(v *catalog.View, kind string) (catalog.CreateGroup, error) {
	return s.newGroupOfSize(v, kind, 0)
}

// newGroupOfSize is like newGroup, for a group with its own replication. 0 stands for the
// cluster's.
func (s *Steward) newGroupOfSize(v *catalog.View, kind string, replication uint64) (catalog.CreateGroup, error) {
	// The chooser avoids nodes that are unreachable (Down), have no disk space (Full), or have
	// little of it left (Tight).
	conditions := placement.Conditions{
		Down:  placement.Down(v, s.alive()),
		Full:  s.fullNodes(),
		Tight: s.loadState.lastResults().Tight,
	}
	c := s.chooser.next(v, conditions, kind, replication)
	meta, _ := v.FindGroup(wire.MetadataGroup)
	// Decides reports whether a majority of the given nodes is up.
	if len(c.Voters) > 0 && !conditions.Decides(c.Voters) && conditions.Decides(meta.Members.Voters) {
		return c, &wire.Error{Code: wire.CodeConflict, Detail: fmt.Sprintf(
			"too few nodes are available for a quorum of %d voters: start %s, or end a drain",
			len(c.Voters),
			phrase.Nodes(conditions.Down).Long,
		)}
	}
	return c, nil
}

// newGroupOn returns the command that creates a group with these voters. If there are none, it
// chooses them as newGroup does.
func (s *Steward) newGroupOn(v *catalog.View, kind string, voters []wire.NodeID) (catalog.CreateGroup, error) {
	if len(voters) == 0 {
		return s.newGroup(v, kind)
	}
	wanted := slices.Sorted(slices.Values(voters))
	for _, id := range wanted {
		if _, err := findNode(v, id); err != nil {
			return catalog.CreateGroup{}, err
		}
	}
	return catalog.CreateGroup{Kind: kind, Voters: wanted}, nil
}
