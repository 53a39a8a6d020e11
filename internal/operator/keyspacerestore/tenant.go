package keyspacerestore

import (
	"context"
	"errors"
	"fmt"
	"io"

	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/util/byteio"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// The clients of a name read whatever is restored under it. So the saved state must be that of the
// name's tenant: of the live keyspace, or of the last one if the name is reserved
// (catalog/DESIGN.md#reserved-names).

// OtherTenantError is returned if a restore would give one tenant's keys to the clients of another.
// Nothing has been changed. Request.OtherTenant allows such a restore.
type OtherTenantError struct {
	Name string
	// IsFree says that no keyspace has the name, and that it is reserved for its last tenant.
	IsFree bool
	// Unread is why the saved tenant is not known, or nil.
	Unread error
}

// Error says whose the name is.
func (e *OtherTenantError) Error() string {
	whose := "keyspace " + e.Name + " belongs to a tenant"
	if e.IsFree {
		whose = "the name " + e.Name + " is reserved for its last tenant"
	}
	text := whose + ", whose clients would read the saved keys, and those are not known to be that tenant's"
	if e.Unread != nil {
		return fmt.Sprintf("%s: %v", text, e.Unread)
	}
	return text
}

var errNoTenant = errors.New("the file names no tenant, because etcd or a node before version 0.11 has written it")

// readProvenance learns from the saved policy, or from an export, whose the saved state is. unread
// is why it cannot. The provenance is then that of a new tenant.
func (a *applier) readProvenance(ctx context.Context, q *Request) (unread, err error) {
	if q.Source.policy != nil {
		var saved backup.Terms
		saved, unread = q.Source.policy(ctx)
		if unread != nil && !backup.IsUnsound(unread) {
			return nil, unread
		}
		a.provenance = saved.Provenance
	}
	if origin := q.Source.origin; origin != nil {
		a.provenance = origin.Describe(a.provenance)
		if origin.Tenant == 0 {
			unread = errNoTenant
		}
	}
	a.provenance.Restores, a.provenance.OtherTenant = true, q.OtherTenant
	return unread, nil
}

// checkLiveTenant returns an *OtherTenantError unless the saved state is known to be of the live
// keyspace's tenant. The node checks that again, but only after the operator's confirmation.
func (a *applier) checkLiveTenant(ctx context.Context, q *Request) error {
	if q.Source.ownGroup != 0 && q.Source.ownGroup == a.owner {
		a.provenance.OtherTenant = q.OtherTenant
		return nil
	}
	unread, err := a.readProvenance(ctx, q)
	hasOnlyKeys := q.Source.policy == nil && q.Source.origin == nil
	if err != nil || hasOnlyKeys || q.OtherTenant {
		return err
	}
	live, err := a.readLive(ctx)
	if err != nil || live.Tenant == 0 {
		return err
	}
	if a.provenance.Tenant == live.Tenant || (live.Lineage != 0 && a.provenance.Lineage == live.Lineage) {
		return nil
	}
	return &OtherTenantError{Name: a.name, Unread: unread}
}

// checkFreeName returns an *OtherTenantError if the name, which no keyspace has, is reserved for
// another tenant than that of the saved state. The node checks that again when it gives the name.
func (a *applier) checkFreeName(ctx context.Context, q *Request) error {
	unread, err := a.readProvenance(ctx, q)
	if err != nil || q.Options.Recover {
		return err
	}
	err = a.call(ctx, func(ctx context.Context) error {
		_, err := ops.CheckName.Call(ctx, a.cluster, ops.NameRequest{Keyspace: a.name, Provenance: a.provenance})
		return err
	})
	if wire.CodeOf(err) == wire.CodeUnsafe {
		return &OtherTenantError{Name: a.name, IsFree: true, Unread: unread}
	}
	return err
}

// send sends the data. During a rolling upgrade it may reach only nodes that cannot read the choice
// of users. Those refuse the request before they ask for any data.
func (a *applier) send(ctx context.Context, data io.Reader, o client.RestoreOptions) (client.Imported, error) {
	counted := &byteio.CountingWriter{To: io.Discard}
	imported, err := a.cluster.RestoreKeyspace(ctx, a.name, io.TeeReader(data, counted), o)
	mayBeTooNew := (o.LiveUsers || o.SavedUsers) && a.level < level.Version11
	if !errors.Is(err, client.ErrUsage) || counted.N > 0 || !mayBeTooNew {
		return imported, err
	}

	if o.LiveUsers {
		refusal := err
		data, err = a.checkNoUsers(ctx, data)
		if err != nil {
			return imported, fmt.Errorf("%w (%v)", err, refusal)
		}
	}
	o.LiveUsers, o.SavedUsers = false, false
	return a.send(ctx, data, o)
}

// readLive describes the keyspace that has the name.
func (a *applier) readLive(ctx context.Context) (live ops.DescribedKeyspace, _ error) {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	d, err := ops.Describe.Call(ctx, a.cluster, ops.Declaration{Keyspaces: []ops.DeclaredKeyspace{{Name: a.name}}})
	if err != nil || len(d.Keyspaces) != 1 {
		return live, err
	}
	return d.Keyspaces[0], nil
}
