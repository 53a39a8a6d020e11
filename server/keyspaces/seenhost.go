package keyspaces

import (
	"context"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/steward"
	"flotilla/internal/inside"
)

// SeenHost is a node as one request of an operator sees it. It replaces both methods through which
// a flotilla.Host looks up a name, and refuses another tenant than that operator has seen under
// the name (DESIGN.md#confirmed-tenants).
type SeenHost struct {
	*flotilla.Host
	Seen ops.Seen
}

// Admin returns an Admin whose lookups check h.Seen.
func (h SeenHost) Admin() *steward.Admin { return inside.Admin(h.Host).WithSeen(h.Seen) }

// Keyspace is like flotilla.Host.Keyspace, and checks h.Seen. This node's catalog may be behind, so
// it is brought up to date before a refusal.
func (h SeenHost) Keyspace(ctx context.Context, name string) (*flotilla.Group, error) {
	view := h.View()
	if id, known := view.Keyspace(name); known && h.Seen.Check(view, name, id) == nil {
		return h.Group(id), nil
	}
	id, err := h.Admin().FindKeyspace(ctx, name)
	if err != nil {
		return nil, err
	}
	return h.Group(id), nil
}
