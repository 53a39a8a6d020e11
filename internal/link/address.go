package link

import (
	"context"
	"slices"

	"flotilla"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/link/source"
)

// correctAddress changes the URLs or credentials of an existing link in two cases that the rest of
// Follow refuses:
//   - The source is down, so the new settings cannot be checked.
//   - The keyspace has switched, and its link still has to fence or watch the source.
//
// info and identifyErr are the result of identifying the source with the new settings. If handled
// is false, neither case applies, and Follow carries on.
//
// Storing unchecked URLs does no harm, because the link checks the cluster id of every answer.
func (m *Manager) correctAddress(
	ctx context.Context,
	name string,
	settings linkwire.Source,
	o Options,
	info source.Info,
	identifyErr error,
) (_ flotilla.Imported, handled bool, _ error) {
	var none flotilla.Imported
	id, exists := m.host.View().Keyspace(name)
	sourceDown := slices.Contains(
		[]source.Kind{source.Unreachable, source.NoLeader, source.Suspended},
		source.KindOf(identifyErr),
	)
	// Leave to Follow a new keyspace, a new copy, and any error other than a source that is down.
	if !exists || o.Anew || identifyErr != nil && !sourceDown {
		return none, false, nil
	}

	l, revision, err := m.node.ReadLink(ctx, id)
	// A keyspace that has switched forwards nothing, so a different Forward is no change of
	// its link.
	if !l.Follows() {
		settings.Forward = l.Forward
	}

	unchanged := slices.Equal(settings.Endpoints, l.Endpoints) &&
		settings.Credentials == l.Credentials &&
		settings.Forward == l.Forward
	if err != nil || l.State == linkwire.None || unchanged {
		return none, false, nil
	}

	// The new URLs may lead to the same cluster, or to one that was restored from it for the
	// same tenant.
	sameSource := info.ClusterID == l.ClusterID || sameTenant(info.Tenant, leaderStateOf(l).Tenant, l.ClusterID)
	switchedFromIt := !l.Follows() && sameSource
	if !sourceDown && !switchedFromIt {
		return none, false, nil
	}

	note := "only the link's options were set"
	if sourceDown {
		// The new settings do not work. Accept them only if the old ones do not work either, so
		// that a typing error cannot stop a healthy link. The survey asks the keyspace's voters
		// whether the old URLs lead to the source (Served), or to a cluster that was restored from
		// it (Successor).
		reply, err := surveyService.call(ctx, m, id, peerrpc.None{})
		if err != nil || reply.Served || reply.Successor {
			return none, false, nil
		}
		note += ", and they could not be checked: " + identifyErr.Error()
	}

	_, err = addressService.call(ctx, m, id, settings)
	if err == nil && o.Quota > 0 {
		err = m.host.Admin().SetKeyspaceQuota(ctx, name, o.Quota)
	}
	return flotilla.Imported{Group: id, Revision: revision, Notes: []string{note}}, true, err
}

// addressService changes a link's settings at its leader. Unlike configureService, it never has a
// diverged copy replaced: while the source is down, that copy may be the only one.
var addressService = newLeaderService[linkwire.Source, peerrpc.None]("link.address")

func (r *runner) serveAddress(ctx context.Context, wanted linkwire.Source) (peerrpc.None, error) {
	return peerrpc.None{}, r.configure(ctx, func(s *linkwire.Source, _ *leaderState) {
		*s = wanted
	})
}
