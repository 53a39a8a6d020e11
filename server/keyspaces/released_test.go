package keyspaces_test

import (
	"flotilla"
	"flotilla/mvcc"
	"flotilla/server/keyspaces"
)

// Released programs can name these members of internal types, which testdata/api.txt does not list.
// This has only to compile.
var _ = func(host *flotilla.Host, node *keyspaces.Node, tenant keyspaces.Tenant, store *mvcc.Store) []any {
	names, memory := host.Names(), tenant.Memory
	return []any{
		&names.Book.Patience, names.Pass, names.Met, node.Guard().Note, store.Mender().Testify,
		memory.Hold().TrySpare, memory.HoldFor, memory.Most, memory.Ample, memory.Crowds,
	}
}
