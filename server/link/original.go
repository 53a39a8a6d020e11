package link

import (
	"context"
	"fmt"
	"slices"

	"flotilla/internal/format/linkwire"
	"flotilla/server/link/source"
)

// A flotilla cluster gives its keyspace default to a client that names no keyspace. A link must not
// take that by accident: the clients of the copy would read another tenant's keys, and a switch
// would fence that tenant. A source does not say why it has chosen a keyspace. So this file asks it
// for keyspaces by the path of the URL, and compares their ids (DESIGN.md#which-source-it-is).

// sourceDefault is etcd.DefaultKeyspace, which this package cannot import.
const sourceDefault = "default"

// identifyOriginal identifies the source that the keyspace name is to follow. It returns s, or s
// with URLs for the source's keyspace called name if s names none. It returns s with any error.
func (m *Manager) identifyOriginal(
	ctx context.Context,
	name string,
	s linkwire.Source,
	o Options,
) (linkwire.Source, source.Info, error) {
	reached, err := m.identify(ctx, s)
	isEtcd := err == nil && !reached.Flotilla
	if isEtcd || (err != nil && !mayConcernOneKeyspace(err)) {
		return s, reached, err
	}
	naming := source.NamingOf(s.Endpoints, s.Credentials)
	if naming.Certain || m.isPresentSource(ctx, name, o, reached, err) {
		return s, reached, err
	}

	if err != nil {
		// The keyspace default may be missing or closed. If it fails in another way than s did,
		// then s has led to some other keyspace.
		if _, ofDefault := m.identify(ctx, ofKeyspace(s, sourceDefault)); source.KindOf(ofDefault) == source.KindOf(err) {
			if namesake, err := m.identify(ctx, ofKeyspace(s, name)); err == nil {
				return ofKeyspace(s, name), namesake, nil
			}
		}
		return s, reached, err
	}

	for _, possible := range slices.DeleteFunc(naming.Possible, func(p string) bool { return p == name }) {
		if same, err := m.isCalled(ctx, s, reached, possible); same || err != nil {
			return s, reached, err
		}
	}
	namesake, err := m.identify(ctx, ofKeyspace(s, name))
	switch {
	case err == nil && isSameKeyspace(namesake, reached):
		return s, reached, nil
	case err == nil:
		return ofKeyspace(s, name), namesake, nil
	case !isOutOfReach(err):
		return s, reached, err
	}

	// A CA or a server certificate that belongs to one keyspace has named that keyspace.
	if isDefault, err := m.isCalled(ctx, s, reached, sourceDefault); !isDefault {
		return s, reached, err
	}
	// %v drops the kind of the error, because another node would get the same answer.
	return s, reached, fmt.Errorf("neither the URL nor the credentials name a keyspace of the source, "+
		"and none called %s is open to them: name it, as in `flotilla keyspace follow %[1]s --from %s` (%v)",
		name, ofKeyspace(s, "NAME").Endpoints[0], err)
}

// isPresentSource reports whether the link of the keyspace name is to keep its source, however that
// was chosen. reached and failure are the results of identify for the new settings.
func (m *Manager) isPresentSource(ctx context.Context, name string, o Options, reached source.Info, failure error) bool {
	id, exists := m.host.View().Keyspace(name)
	if !exists {
		return false
	}
	l, _, err := m.node.ReadLink(ctx, id)
	if err != nil || l.State == linkwire.None {
		return false
	}
	if failure != nil {
		// The operator may be correcting the address of a source that is suspended.
		_, named := source.CutKeyspace(l.Endpoints)
		return named == "" && !o.Anew
	}
	return Pins(l, reached.ClusterID, reached.Tenant) || PinsTenant(l, reached.Tenant)
}

// isCalled reports whether reached, the keyspace to which s leads, has this name at the source.
func (m *Manager) isCalled(ctx context.Context, s linkwire.Source, reached source.Info, name string) (bool, error) {
	info, err := m.identify(ctx, ofKeyspace(s, name))
	if isOutOfReach(err) {
		return false, nil
	}
	return err == nil && isSameKeyspace(info, reached), err
}

// isSameKeyspace also compares the tenant ids, because a restore may come between two answers.
func isSameKeyspace(a, b source.Info) bool {
	return a.ClusterID == b.ClusterID || (a.Tenant != 0 && a.Tenant == b.Tenant)
}

// isOutOfReach reports whether err says that a keyspace is missing, or closed to the credentials.
func isOutOfReach(err error) bool {
	kind := source.KindOf(err)
	return kind == source.Replaced || kind == source.Credentials
}

// mayConcernOneKeyspace reports whether a source that has answered with err may serve another
// keyspace. Unsupported is also the answer of a keyspace that is a follower.
func mayConcernOneKeyspace(err error) bool {
	kind := source.KindOf(err)
	return isOutOfReach(err) || kind == source.Suspended || kind == source.Unsupported
}

// ofKeyspace returns s with URLs that name a keyspace. Those of s must name none.
func ofKeyspace(s linkwire.Source, name string) linkwire.Source {
	s.Endpoints = source.OfKeyspace(s.Endpoints, name)
	return s
}
