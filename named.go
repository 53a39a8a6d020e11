package flotilla

import (
	"context"

	"flotilla/internal/host"
	"flotilla/internal/host/steward"
)

// ErrNoGroup means that no group has the given name. It is wrapped in an *Error with
// CodeUnknownGroup.
var ErrNoGroup = steward.ErrNoGroup

// GroupSpec describes a named group.
type GroupSpec struct {
	// Kind names the group's state machine, and is "" for the default one.
	Kind string
	// Replicas is the group's number of voters, from 1 to 9. With 0, the group follows the
	// cluster's setting replication. A group has fewer voters while the cluster has fewer nodes.
	Replicas int
}

// EnsureNamedGroup returns the group that has name, and first creates it if there is none. It waits
// briefly for the group's first leader, so that the caller can write immediately. It can be
// repeated after any error, and all nodes can call it at once: one group results. The commands of
// concurrent calls are committed together in group 0.
//
// A name is 1 to 128 bytes of printable UTF-8 with no space at either end, such as "orders/17".
// Names are compared byte by byte, and are separate from those of keyspaces. A name may contain "/"
// and "..", so do not use it as a path.
//
// If the group exists with other Replicas, it gets those of spec, even if that is 0. This is how
// the number is changed. The replicas move after the call has returned.
//
// The call needs a quorum of group 0. It also needs one of an existing group, which it wakes to
// make sure that no deletion has closed it. To find a group for a request, use Host.NamedGroup.
//
// The error is CodeBadRequest for an invalid name, kind or number. It is CodeConflict if the name
// belongs to another kind, or if Replicas would rise above the number of nodes. A new group may
// always have as many as the cluster's setting. It is also CodeConflict until FinalizeUpgrade, if
// named groups or the kind are new in an upgrade. The other errors are those of CreateGroup.
func (a *Admin) EnsureNamedGroup(ctx context.Context, name string, spec GroupSpec) (*Group, error) {
	g, err := (*host.Host)(a).EnsureNamedGroup(ctx, name, steward.GroupSpec(spec))
	return (*Group)(g), err
}

// DeleteNamedGroup deletes the group that has name, as DeleteGroup does. It succeeds if there is
// none. The name is free afterwards. Its next group is empty and has another id, so a handle on the
// old group fails with CodeUnknownGroup, and never reaches the new one.
//
// If the name gets a new group while the call is under way, that group is not deleted, and the
// error may be CodeConflict. A node whose catalog lags tells such a group from an older one by the
// nodes' clocks. A repeated call deletes whichever group has the name by then. To delete one
// particular group, pass its id to DeleteGroup, which frees the name too.
func (a *Admin) DeleteNamedGroup(ctx context.Context, name string) error {
	return a.impl().DeleteNamedGroup(ctx, name)
}

// NamedGroup returns the group that has name. If this node's catalog has the name, no other node is
// asked, so the call is cheap enough for each request, and works while group 0 has no leader.
// Otherwise the catalog is first brought up to date, and ErrNoGroup is returned if the name is
// still unknown.
//
// A node that has yet to hear of a deletion returns the deleted group. That group acknowledges no
// command and answers no Query, unless it was deleted by force. So look the name up for each
// request, and again for each retry.
func (h *Host) NamedGroup(ctx context.Context, name string) (*Group, error) {
	g, err := h.impl().NamedGroup(ctx, name)
	return (*Group)(g), err
}

// NamedGroups returns the named groups of a kind, sorted by name. It sees every change that was
// acknowledged before the call. For an unknown kind, the error is CodeBadRequest.
func (h *Host) NamedGroups(ctx context.Context, kind string) ([]*Group, error) {
	found, err := h.impl().NamedGroups(ctx, kind)
	var groups []*Group
	for _, g := range found {
		groups = append(groups, (*Group)(g))
	}
	return groups, err
}

// Name returns the name that Admin.EnsureNamedGroup has given the group, or "" if it has none. A
// handle that was found by its name or its kind keeps the name after the group's deletion. One from
// Host.Group has it only while this node's catalog does.
func (g *Group) Name() string { return g.impl().Name() }
