package server

import (
	"context"

	"flotilla/internal/admin/ops"
	"flotilla/server/internal/dryrun"
)

// showAccess reports who can access the named keyspace.
func showAccess(ctx context.Context, t *task, q ops.KeyspaceRequest) (ops.AccessSummary, error) {
	view := t.host().View()
	id, found := view.Keyspace(q.Keyspace)
	if !found {
		return ops.AccessSummary{}, nil
	}
	g, _ := view.FindGroup(id)
	access := ops.AccessSummary{Exists: true, Open: g.Access.Open}
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	// Ignore an error, because an operator must still be able to restore or close a keyspace
	// without a quorum.
	if summary, err := dryrun.Summary(ctx, t.host().Group(id)); err == nil {
		access.AuthOn = summary.AuthEnabled
		access.AuthOff = !summary.AuthEnabled
	}
	return access, nil
}

// describeDeclared serves the dry run of `flotilla apply`. It returns the present state of what the
// operator's file declares, and says which of the changes would be refused.
func describeDeclared(ctx context.Context, t *task, q ops.Declaration) (ops.Description, error) {
	if s := t.conn.server; s.hasKeyspaces() {
		return s.keyspaces.Describe(ctx, q) // adds the limits of the etcd port
	}
	return dryrun.Describe(ctx, t.host().Host, q)
}

// showPast reports which of the unused names in q once belonged to a keyspace with data, and how
// that data can be restored.
func showPast(ctx context.Context, t *task, q ops.PastRequest) (ops.Pasts, error) {
	backup, err := t.backup()
	if err != nil {
		return ops.Pasts{}, err
	}
	return dryrun.Past(ctx, t.host().Host, backup, q)
}
