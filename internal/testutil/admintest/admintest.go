// Package admintest gives a test all that an operator can do at one node with keyspaces, without a
// connection.
package admintest

import (
	"context"

	"flotilla"
	"flotilla/internal/host/steward"
	"flotilla/internal/inside"
	"flotilla/server/keyspaces"
)

// Admin joins the changes of the catalog and the lifecycle of the keyspaces.
type Admin struct {
	*steward.Admin
	Lifecycle *keyspaces.Lifecycle
}

// Of returns the Admin of h, which must have keyspaces.
func Of(h *flotilla.Host) Admin { return Admin{inside.Admin(h), keyspaces.Of(h).Lifecycle()} }

// DeleteKeyspace calls Lifecycle.Delete, and drops its warning.
func (a Admin) DeleteKeyspace(ctx context.Context, name string) error {
	_, err := a.Lifecycle.Delete(ctx, name, steward.Gently)
	return err
}

// ForceDeleteKeyspace is DeleteKeyspace with force.
func (a Admin) ForceDeleteKeyspace(ctx context.Context, name string) error {
	_, err := a.Lifecycle.Delete(ctx, name, steward.Force)
	return err
}

// DeleteKeyspaceAndRevoke calls Lifecycle.DeleteAndRevoke, and drops its warning.
func (a Admin) DeleteKeyspaceAndRevoke(ctx context.Context, name string, how steward.Removal) error {
	_, err := a.Lifecycle.DeleteAndRevoke(ctx, name, how)
	return err
}
