package link

import (
	"context"
	"slices"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/linkwire"
	"flotilla/quictransport/peerrpc"
	"flotilla/server/link/source"
)

// correction is a change of an existing link's settings in two cases that the rest of Follow
// would refuse. Follow is the operation that makes a keyspace follow a source, or changes how it
// follows. A link's settings are the source's URLs, the directory of credentials, and whether
// clients' writes are forwarded to the source (Forward). The two cases are these:
//   - The source is down, so the new settings cannot be checked.
//   - The keyspace has switched: it has stopped following and takes writes itself. Its link still
//     needs to reach the old source, to fence it against writes or to watch it.
//
// Storing unchecked URLs does no harm, because the link checks the cluster id of every answer.
type correction struct {
	group    flotilla.GroupID
	settings linkwire.Source
	// revision and note are for the operator.
	revision int64
	note     string
}

// correctionFor decides whether Follow is to make a correction, and returns nil if not. Follow has
// already tried to reach the source with the new settings. info is what the source said about
// itself, and identifyErr is the error of that attempt.
func (m *Manager) correctionFor(
	ctx context.Context,
	name string,
	settings linkwire.Source,
	info source.Info,
	identifyErr error,
) *correction {
	id, exists := m.host.View().Keyspace(name)
	sourceDown := slices.Contains(
		[]source.Kind{source.Unreachable, source.NoLeader, source.Suspended},
		source.KindOf(identifyErr),
	)
	// Two cases are left to Follow: the keyspace does not exist yet, or the attempt has failed for
	// another reason than a source that is down.
	if !exists || (identifyErr != nil && !sourceDown) {
		return nil
	}

	l, revision, err := m.node.ReadLink(ctx, id)
	// A keyspace that has switched forwards nothing, so ignore a requested change of Forward.
	if !l.Follows() {
		settings.Forward = l.Forward
	}

	unchanged := slices.Equal(settings.Endpoints, l.Endpoints) &&
		settings.Credentials == l.Credentials &&
		settings.Forward == l.Forward
	// Follow also handles a link that cannot be read, does not exist, or would not change.
	if err != nil || l.State == linkwire.None || unchanged {
		return nil
	}

	// Check whether the new URLs still lead to the link's source. They do if they reach the same
	// cluster id. They also do if they reach a keyspace that was restored from the source. That has
	// another cluster id, but the same tenant id, which identifies a flotilla keyspace across
	// restores.
	sameSource := info.ClusterID == l.ClusterID || sameTenant(info.Tenant, leaderStateOf(l).Tenant, l.ClusterID)
	switchedFromIt := !l.Follows() && sameSource
	if !sourceDown && !switchedFromIt {
		return nil
	}

	note := "only the link's options were set"
	if sourceDown {
		// The new settings do not work. Accept them only if the old ones do not work either, so
		// that a typing error cannot stop a healthy link. The survey makes the keyspace's voters
		// try the old settings. It reports whether the source serves the leader (Served), or
		// another voter that could take over the leadership (Successor).
		reply, err := surveyService.call(ctx, m, id, peerrpc.None{})
		if err != nil || reply.Served || reply.Successor {
			return nil
		}
		note += ", and they could not be checked: " + identifyErr.Error()
	}
	return &correction{group: id, settings: settings, revision: revision, note: note}
}

// correct makes the correction c to the link of a keyspace, and sets its quota unless that is 0.
func (m *Manager) correct(
	ctx context.Context,
	name string,
	seen ops.Seen,
	c *correction,
	quota int64,
) (flotilla.Imported, error) {
	// The quota comes first, because it may be refused.
	if quota > 0 {
		if err := m.hostFor(seen).Admin().SetKeyspaceQuota(ctx, name, quota); err != nil {
			return flotilla.Imported{}, err
		}
	}
	_, err := addressService.call(ctx, m, c.group, c.settings)
	return flotilla.Imported{Group: c.group, Revision: c.revision, Notes: []string{c.note}}, err
}

// addressService is the call that changes a link's settings at the keyspace's leader, and
// serveAddress handles it. Follow normally uses configureService, which also replaces the keyspace
// by a new copy if it has diverged from its source. addressService never does that, because the
// keyspace may have the only copy of the data while the source is down.
var addressService = newLeaderService[linkwire.Source, peerrpc.None]("link.address")

func (r *runner) serveAddress(ctx context.Context, wanted linkwire.Source) (peerrpc.None, error) {
	return peerrpc.None{}, r.configure(ctx, func(s *linkwire.Source, _ *leaderState) {
		*s = wanted
	})
}

// withKeyspaceOfLink returns the URLs of settings. If they name no keyspace, while those of the
// present link do, they get that name. So plain addresses correct a link that a standby has made,
// whose credentials would otherwise lead to the keyspace default.
func (m *Manager) withKeyspaceOfLink(ctx context.Context, name string, settings linkwire.Source, o Options) []string {
	given := settings.Endpoints
	id, exists := m.host.View().Keyspace(name)
	_, named := source.CutKeyspace(given)
	// With Anew, the URLs may lead to any source.
	if named != "" || o.Anew || !exists {
		return given
	}
	l, _, err := m.node.ReadLink(ctx, id)
	_, original := source.CutKeyspace(l.Endpoints)
	// Other credentials may be for another source, or may name the keyspace themselves.
	if err != nil || original == "" || l.Credentials != settings.Credentials {
		return given
	}
	return source.OfKeyspace(given, original)
}
