package steward

import (
	"crypto/x509"
	"strings"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// settingsTableOf returns the settings that apply to g: the cluster's for group 0, and otherwise a
// keyspace's.
func settingsTableOf(g *catalog.Group) map[string]setting {
	if g.ID == wire.MetadataGroup {
		return clusterSettings
	}
	return keyspaceSettings
}

// SettingsOf returns the values of the settings of g, by name. g is either a keyspace or group 0,
// which stands for the cluster. It need not be part of v, so it may be the result of TrySetting.
func SettingsOf(v *catalog.View, g *catalog.Group) map[string]string {
	values := map[string]string{}
	for name, s := range settingsTableOf(g) {
		values[name] = s.show(v, g)
	}
	return values
}

// TrySetting is a dry run of Admin.Set or Admin.SetKeyspace: it runs their checks, and proposes
// nothing. It returns a copy of g with the new value.
func TrySetting(v *catalog.View, g catalog.Group, name, value string) (catalog.Group, error) {
	s, found := settingsTableOf(&g)[name]
	if !found {
		return g, badRequest("%.40q is not a setting that applies here", name)
	}
	// set checks the value and changes g. If the setting shows the same value as before, nothing
	// has changed, and the cluster's upgrade level does not matter. Otherwise requireSetting checks
	// that the level allows this setting.
	shown := s.show(v, &g)
	if err := s.set(v, &g, strings.TrimSpace(value)); err != nil || s.show(v, &g) == shown {
		return g, err
	}
	return g, requireSetting(v, name)
}

// TryAuthority runs the checks of TrustAuthorities on one certificate, and proposes nothing.
func (a *Admin) TryAuthority(c *x509.Certificate) error { return a.ValidateAuthority(c) }
