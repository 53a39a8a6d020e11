package steward

import (
	"crypto/x509"
	"strings"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// tableOf returns the settings that apply to g: the cluster's for group 0, and otherwise a
// keyspace's.
func tableOf(g *catalog.Group) map[string]setting {
	if g.ID == wire.MetadataGroup {
		return clusterSettings
	}
	return keyspaceSettings
}

// SettingsOf returns the settings of g by name. g is group 0, which stands for the cluster, or a
// keyspace. It need not be part of v.
func SettingsOf(v *catalog.View, g *catalog.Group) map[string]string {
	values := map[string]string{}
	for name, s := range tableOf(g) {
		values[name] = s.show(v, g)
	}
	return values
}

// TrySetting runs the checks of Admin.Set or Admin.SetKeyspace, and proposes nothing. It returns g
// with the new value.
func TrySetting(v *catalog.View, g catalog.Group, name, value string) (catalog.Group, error) {
	s, found := tableOf(&g)[name]
	if !found {
		return g, badRequest("%.40q is not a setting that applies here", name)
	}
	// A value that leaves the setting as it is needs no upgrade level.
	shown := s.show(v, &g)
	if err := s.set(v, &g, strings.TrimSpace(value)); err != nil || s.show(v, &g) == shown {
		return g, err
	}
	return g, requireSetting(v, name)
}

// TryAuthority runs the checks of TrustAuthorities on one certificate, and proposes nothing.
func (a *Admin) TryAuthority(c *x509.Certificate) error { return a.validateCA(c) }
