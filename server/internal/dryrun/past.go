package dryrun

import (
	"context"
	"fmt"
	"slices"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/part"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/property"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
)

// Past answers the administrative operation ops.ShowPast. The request lists keyspace names that are
// not in use. Past reports which of them once belonged to a keyspace with data, and how that data
// can be restored.
//
// There are two sources for the answer. Past first asks the backup, if the node runs
// one. It then adds the former keyspaces that the catalog has a record of.
func Past(
	ctx context.Context,
	host *flotilla.Host,
	backup part.Backup,
	q ops.PastRequest,
) (pasts ops.Pasts, err error) {
	if len(q.Keyspaces) > ops.MaxPastNames {
		return pasts, &wire.Error{
			Code:   wire.CodeBadRequest,
			Detail: fmt.Sprintf("ask for %d names at most", ops.MaxPastNames),
		}
	}

	for _, name := range q.Keyspaces {
		if err := catalog.CheckKeyspaceName(name); err != nil {
			return pasts, &wire.Error{Code: wire.CodeBadRequest, Detail: err.Error()}
		}
	}
	if err := inside.CatchUp(ctx, host, catalogsync.BestEffort); err != nil {
		return pasts, err
	}
	if backup != nil {
		pasts, err = backup.Past(ctx, q)
		if err != nil {
			return pasts, err
		}
	}

	view := host.View()
	// Use the catalog's record for a name that the backup has not listed. Also use it if the
	// backup's entry is Uncertain, which means that the backup could not be read.
	recorded := recordedPasts(view)
	for _, name := range q.Keyspaces {
		former, found := recorded[name]
		i := slices.IndexFunc(pasts.Keyspaces, func(former ops.PastKeyspace) bool { return former.Name == name })
		switch {
		case found && i < 0:
			pasts.Keyspaces = append(pasts.Keyspaces, former)
		case found && pasts.Keyspaces[i].Uncertain:
			pasts.Keyspaces[i] = former
		}
	}

	for i := range pasts.Keyspaces {
		// InUse says that a Keyspace resource of Kubernetes still used the keyspace when it was
		// deleted.
		pasts.Keyspaces[i].InUse = certauth.WasInUse(view, pasts.Keyspaces[i].Name)
	}
	return pasts, nil
}

// recordedPasts returns, by name, the former keyspaces that the catalog has a record of. In each
// result, Known tells the operator what is left of the keyspace, and Restore is the command that
// brings it back. There are two kinds:
//   - A deleted keyspace of which an older copy still exists. When a restore replaces a keyspace,
//     it keeps the old group under another name. That group's FormerName is the original name.
//     The same holds for a keyspace that was set aside.
//   - A keyspace that was left out when the whole cluster was restored. View.Missing lists the
//     properties that such a restore has not brought back, and property.Keys stands for the
//     keyspace's data.
func recordedPasts(v *catalog.View) map[string]ops.PastKeyspace {
	pasts := map[string]ops.PastKeyspace{}
	// Of several keyspaces that have had a name, the last is reported. Live yields them in the
	// order of their ids, which decides among those without a tenure.
	order := map[string]uint64{}
	for g := range v.Live() {
		if _, exists := v.Keyspace(g.FormerName); g.Stage().HasLostName() && !exists && g.Last.Order >= order[g.FormerName] {
			order[g.FormerName] = g.Last.Order
			pasts[g.FormerName] = ops.PastKeyspace{
				Name:    g.FormerName,
				Deleted: true,
				Known:   "what it had when it was replaced or set aside is kept as " + g.Name,
				Restore: "flotilla keyspace copy " + g.Name + " " + g.FormerName,
			}
		}
	}

	for _, m := range v.Missing() {
		if m.Name == property.Keys {
			pasts[m.Keyspace] = ops.PastKeyspace{
				Name:    m.Keyspace,
				Known:   "the restore of the cluster has left it out",
				Restore: "flotilla keyspace restore " + m.Keyspace + " --from LOCATION",
			}
		}
	}
	return pasts
}
