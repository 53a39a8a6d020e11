package link

import (
	"context"
	"slices"

	"flotilla"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/link/source"
)

// correctAddress gives an existing link other settings in the two cases that the rest of Follow
// refuses: the source is down, or the keyspace has switched and has yet to fence the source or
// watch it. info and unidentified are the outcome of asking the source with the new settings. If
// handled is false, neither case applies.
//
// URLs that cannot be checked do no harm, because the link goes on checking the cluster id of
// every answer.
func (m *Manager) correctAddress(
	ctx context.Context,
	name string,
	s linkwire.Source,
	o Options,
	info source.Info,
	unidentified error,
) (_ flotilla.Imported, handled bool, _ error) {
	var none flotilla.Imported
	id, exists := m.host.View().Keyspace(name)
	down := slices.Contains(
		[]source.Kind{source.Unreachable, source.NoLeader, source.Suspended},
		source.KindOf(unidentified),
	)
	if !exists || o.Anew || unidentified != nil && !down {
		return none, false, nil
	}

	l, revision, err := m.node.ReadLink(ctx, id)
	if !l.Follows() {
		s.Forward = l.Forward
	}

	unchanged := slices.Equal(s.Endpoints, l.Endpoints) && s.Credentials == l.Credentials && s.Forward == l.Forward
	known := info.ClusterID == l.ClusterID || sameTenant(info.Tenant, leaderStateOf(l).Tenant, l.ClusterID)
	if err != nil || l.State == linkwire.None || unchanged || !down && (l.Follows() || !known) {
		return none, false, nil
	}

	note := "only the link's options were set"
	if down {
		// A typing error must not stop a link that works.
		reply, err := surveyService.call(ctx, m, id, peerrpc.None{})
		if err != nil || reply.Served || reply.Successor {
			return none, false, nil
		}
		note += ", and they could not be checked: " + unidentified.Error()
	}

	_, err = addressService.call(ctx, m, id, s)
	if err == nil && o.Quota > 0 {
		err = m.host.Admin().SetKeyspaceQuota(ctx, name, o.Quota)
	}
	return flotilla.Imported{Group: id, Revision: revision, Notes: []string{note}}, true, err
}

// addressService is configureService that never has a diverged copy replaced. While the source is
// down, that copy may be all there is.
var addressService = newLeaderService[linkwire.Source, peerrpc.None]("link.address")

func (r *runner) serveAddress(ctx context.Context, wanted linkwire.Source) (peerrpc.None, error) {
	return peerrpc.None{}, r.configure(ctx, func(s *linkwire.Source, _ *leaderState) {
		*s = wanted
	})
}
