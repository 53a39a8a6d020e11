package ops

import (
	"context"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// A command asks its question about the keyspace that has a name now, and the answer may take days.
// By then the name may be another tenant's. So the tenant id that the operator has seen travels
// with the name (ADR 0074): in the command's context, in each request that changes something, and
// in the context of that request at the node. A lookup of the name there refuses any other tenant.

// Seen says which tenant had a keyspace's name when the operator looked. The zero value sets no
// condition.
type Seen struct {
	Name   string
	Tenant uint64
}

type seenKey struct{}

// WithSeen returns a context in which each of these names stands only for its tenant. They take the
// place of those in ctx.
func WithSeen(ctx context.Context, all ...Seen) context.Context {
	tenants := make(map[string]uint64, len(all))
	for _, s := range all {
		if s.Tenant != 0 {
			tenants[s.Name] = s.Tenant
		}
	}
	return context.WithValue(ctx, seenKey{}, tenants)
}

func seenTenants(ctx context.Context) map[string]uint64 {
	tenants, _ := ctx.Value(seenKey{}).(map[string]uint64)
	return tenants
}

// ForName returns the context for the requests about one of several keyspaces, because a request
// has room for only one condition.
func ForName(ctx context.Context, name string) context.Context {
	return WithSeen(ctx, Seen{name, seenTenants(ctx)[name]})
}

// SeenIn returns the condition of ctx, or zero unless it has exactly one.
func SeenIn(ctx context.Context) Seen {
	if tenants := seenTenants(ctx); len(tenants) == 1 {
		for name, tenant := range tenants {
			return Seen{name, tenant}
		}
	}
	return Seen{}
}

// CheckSeen fails if holder, the group that has name in v, is another tenant's than ctx allows.
func CheckSeen(ctx context.Context, v *catalog.View, name string, holder wire.GroupID) error {
	if tenant := seenTenants(ctx)[name]; tenant == 0 || tenant == v.TenantOf(holder) {
		return nil
	}
	return &wire.Error{
		Code:   wire.CodeConflict,
		Group:  holder,
		Detail: "the name has passed to another keyspace since the command began: look at " + name,
	}
}
