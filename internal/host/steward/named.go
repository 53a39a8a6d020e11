package steward

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// ErrNoGroup means that no group has the requested name. It is the Cause of a wire.Error with
// CodeUnknownGroup.
var ErrNoGroup = wire.NewVerdict("no group has this name")

// NoGroup returns the error for a name that no group has.
func NoGroup(name string) error {
	return &wire.Error{Code: wire.CodeUnknownGroup, Detail: fmt.Sprintf("%.128q", name), Cause: ErrNoGroup}
}

// GroupSpec describes a named group. Replicas is 0 if the group follows the cluster's setting.
type GroupSpec struct {
	Kind     string
	Replicas int
}

// replicationSetting returns the setting by which a named group, like a keyspace, has its own
// number of voters.
func replicationSetting() *settings.Setting { return settings.Keyspace.Find("replication") }

// replication returns spec.Replicas as a value of replicationSetting.
func (spec GroupSpec) replication() string {
	if spec.Replicas == 0 {
		return replicationSetting().Default()
	}
	return strconv.Itoa(spec.Replicas)
}

// OpenCheck returns nil once a group has shown that no deletion has closed it, or once this node's
// catalog lists it as deleted.
type OpenCheck func(context.Context, wire.GroupID) error

// EnsureNamedGroup returns the group that has name, and first creates it if there is none. It gives
// an existing group the number of replicas in spec.
func (a *Admin) EnsureNamedGroup(
	ctx context.Context,
	name string,
	spec GroupSpec,
	awaitOpenOrDeleted OpenCheck,
) (wire.GroupID, error) {
	if err := a.checkCanName(ctx, name, spec.Kind); err != nil {
		return 0, err
	}
	// A further round follows only if another call has deleted the group meanwhile.
	for {
		if _, known := a.View().NamedGroup(name); !known {
			if id, created, err := a.createNamed(ctx, name, spec); created || err != nil {
				return id, err
			}
		}
		if err := a.CatchUp(ctx); err != nil {
			return 0, err
		}
		id, found := a.View().NamedGroup(name)
		if !found {
			continue
		}

		// A deletion closes the group before the catalog shows anything, and may have been
		// interrupted there. The closed replicas then finish it.
		err := awaitOpenOrDeleted(ctx, id)
		if err == nil {
			err = a.applySpec(ctx, id, spec)
		}
		if owner, _ := a.View().NamedGroup(name); owner == id {
			return id, err
		}
	}
}

// checkCanName returns why this node cannot ensure a group of this name and kind, or nil.
func (a *Admin) checkCanName(ctx context.Context, name, kind string) error {
	if err := catalog.CheckGroupName(name); err != nil {
		return &wire.Error{Code: wire.CodeBadRequest, Cause: err}
	}
	if err := a.checkKind(ctx, kind); err != nil {
		return err
	}
	if err := a.CheckMayAct(ctx); err != nil {
		return err
	}
	err := a.RequireLevel(ctx, level.Version11, "a named group")
	if wire.CodeOf(err) == wire.CodeConflict {
		return conflictError("%s, or call Admin.FinalizeUpgrade",
			a.View().Level().TooLowFor(level.Version11, "a named group"))
	}
	return err
}

// createNamed creates a group with name, unless another has it. Group 0 decides that, so the
// catalog here need not be current.
func (a *Admin) createNamed(ctx context.Context, name string, spec GroupSpec) (_ wire.GroupID, created bool, _ error) {
	leaveChooser := a.s.chooser.enter()
	defer leaveChooser()

	create, err := a.decideCurrent(ctx, func(v *catalog.View) (catalog.Change, error) {
		if _, taken := v.NamedGroup(name); taken {
			return nil, nil
		}
		return a.s.newNamedGroup(v, name, spec)
	})
	if err != nil || create == nil {
		return 0, false, err
	}

	r, err := a.s.propose(ctx, create)
	switch {
	case err != nil || r.Outcome == catalog.RefusedName:
		return 0, false, err
	case r.Outcome.Refused() && a.View().RoomForGroups() <= 0:
		return 0, false, conflictError("the cluster has reached its limit of groups: delete one first")
	case r.Outcome.Refused():
		return 0, false, conflictError("%s", r.Outcome)
	}
	return wire.GroupID(r.Value), true, nil
}

// newNamedGroup returns the command that creates a named group.
func (s *Steward) newNamedGroup(v *catalog.View, name string, spec GroupSpec) (catalog.Change, error) {
	// The setting checks the number against its limits and the cluster's nodes.
	g := catalog.Group{ID: wire.MaxNumber}
	if err := replicationSetting().Set(v, &g, spec.replication()); err != nil {
		return nil, err
	}
	create, err := s.newGroupOfSize(v, spec.Kind, g.Settings.Replication)
	if err != nil {
		return nil, err
	}
	create.PlainName = name
	create.At = time.Now().UnixMilli()
	create.Replication = g.Settings.Replication
	create.Leader = s.firstUp(append([]wire.NodeID{create.Leader}, create.Voters...))
	return create, nil
}

// applySpec gives the group id the number of replicas in spec. It fails if the kind differs.
func (a *Admin) applySpec(ctx context.Context, id wire.GroupID, spec GroupSpec) error {
	switch g, _ := a.View().PeekGroup(id); {
	case g.Deleted:
		return nil
	case g.Kind != spec.Kind:
		return &wire.Error{
			Code:   wire.CodeConflict,
			Group:  id,
			Detail: fmt.Sprintf("%q exists with the kind %q", g.PlainName, g.Kind),
		}
	case int(g.Settings.Replication) == spec.Replicas:
		return nil
	}
	return a.set(ctx, id, replicationSetting(), spec.replication())
}

// DeleteNamedGroup deletes the group that has name, as DeleteGroup does. It succeeds if there is
// none. It looks the name up only once, and every later step goes by the id.
func (a *Admin) DeleteNamedGroup(ctx context.Context, name string) error {
	began := time.Now()
	heldBefore, _ := a.View().NamedGroup(name)
	if err := catalog.CheckGroupName(name); err != nil {
		return &wire.Error{Code: wire.CodeBadRequest, Cause: err}
	}
	if err := a.CheckMayAct(ctx); err != nil {
		return a.CorrectErrorIfClosed(heldBefore, err)
	}
	if err := a.CatchUp(ctx); err != nil {
		return a.CorrectErrorIfClosed(heldBefore, err)
	}

	v := a.View()
	id, found := v.NamedGroup(name)
	if !found {
		return nil
	}
	// If this node has only just heard of the group, either its catalog has lagged, or the group
	// is newer than this call. Only the time tells which (catalog/DESIGN.md#named-groups).
	if g, _ := v.PeekGroup(id); id != heldBefore && g.NamedAt > began.UnixMilli() {
		return &wire.Error{
			Code:   wire.CodeConflict,
			Group:  id,
			Detail: fmt.Sprintf("it was given the name %q after this call began, and was not deleted", name),
		}
	}
	return a.CorrectErrorIfClosed(id, a.DeleteUnnamed(ctx, id, AnyName, Gently))
}

// NamedGroups returns the rows of the named groups of a kind, sorted by name. It sees every change
// that was acknowledged before the call.
func (a *Admin) NamedGroups(ctx context.Context, kind string) ([]*catalog.Group, error) {
	if err := a.s.cfg.Imports.Knows(kind); err != nil {
		return nil, &wire.Error{Code: wire.CodeBadRequest, Cause: err}
	}
	if err := a.CatchUp(ctx); err != nil {
		return nil, err
	}
	return a.View().NamedGroups(kind), nil
}
