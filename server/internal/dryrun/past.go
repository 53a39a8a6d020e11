package dryrun

import (
	"context"
	"fmt"
	"slices"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/property"
	"flotilla/internal/tenant/certauth"
	"flotilla/raft/wire"
)

// Past carries out ops.ShowPast: it reports which of the given unused names once belonged to a
// keyspace with data. It asks the backup, and adds what the catalog remembers. parts has the node's
// services, among them the backup if there is one.
func Past(
	ctx context.Context,
	host *flotilla.Host,
	parts ops.Parts,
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
	if _, err := host.Admin().Settings(ctx); err != nil { // called only to catch up with group 0
		return pasts, err
	}
	if parts.Backup != nil {
		pasts, err = parts.Backup.Past(ctx, q)
		if err != nil {
			return pasts, err
		}
	} else if parts.Starting {
		return pasts, ops.ErrStarting
	}

	view := host.View()
	// Use the catalog's record for each name of which the backup knows nothing, or nothing certain.
	recorded := recordedPasts(view)
	for _, name := range q.Keyspaces {
		k, found := recorded[name]
		i := slices.IndexFunc(pasts.Keyspaces, func(k ops.PastKeyspace) bool { return k.Name == name })
		switch {
		case found && i < 0:
			pasts.Keyspaces = append(pasts.Keyspaces, k)
		case found && pasts.Keyspaces[i].Uncertain:
			pasts.Keyspaces[i] = k
		}
	}

	for i := range pasts.Keyspaces {
		// InUse says that a Keyspace resource of Kubernetes still used the keyspace when it was
		// deleted.
		pasts.Keyspaces[i].InUse = certauth.WasInUse(view, pasts.Keyspaces[i].Name)
	}
	return pasts, nil
}

// recordedPasts returns, by name, the former keyspaces that the catalog knows of. There are
// two kinds:
//   - A deleted keyspace of which an older copy still exists. When a restore replaces a keyspace,
//     it keeps the old group under another name, and FormerName has the original name.
//   - A keyspace that a restore of the cluster has left out. The catalog then lists its data
//     (property.Keys) as missing.
func recordedPasts(v *catalog.View) map[string]ops.PastKeyspace {
	pasts := map[string]ops.PastKeyspace{}
	for g := range v.Live() { // The ids rise, so the last copy of a name wins.
		if _, exists := v.Keyspace(g.FormerName); g.FormerName != "" && !exists {
			pasts[g.FormerName] = ops.PastKeyspace{
				Name:    g.FormerName,
				Deleted: true,
				Known:   "what its last restore replaced is kept as " + g.Name,
				Restore: "flotilla keyspace copy " + g.Name + " " + g.FormerName,
			}
		}
	}

	for _, m := range v.Missing() {
		if m.Name == property.Keys {
			pasts[m.Keyspace] = ops.PastKeyspace{
				Name:    m.Keyspace,
				Known:   "the restore of the cluster has left it out",
				Restore: "flotilla keyspace restore " + m.Keyspace + " --from PLACE",
			}
		}
	}
	return pasts
}
