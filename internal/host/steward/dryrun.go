package steward

import (
	"crypto/x509"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/settings"
)

// SettingsOf returns the values of the settings of g, by name. g is either a keyspace or group 0,
// which stands for the cluster. It need not be part of v, so it may be the result of TrySetting.
func SettingsOf(v *catalog.View, g *catalog.Group) map[string]string {
	return settings.Values(v, g)
}

// TrySetting is a dry run of Admin.Set or Admin.SetKeyspace: it runs their checks, and proposes
// nothing. It returns a copy of g with the new value.
func TrySetting(v *catalog.View, g catalog.Group, name, value string) (catalog.Group, error) {
	s := settings.ScopeOf(&g).Find(name)
	if s == nil {
		return g, badRequest("%.40q is not a setting that applies here", name)
	}
	// Set checks the value and changes g. If the setting shows the same value as before, nothing
	// has changed, and the cluster's upgrade level does not matter. Otherwise requireSetting checks
	// that the level allows this setting.
	shown := s.Show(v, &g)
	if err := s.Set(v, &g, value); err != nil || s.Show(v, &g) == shown {
		return g, err
	}
	return g, requireSetting(v, s)
}

// TryAuthority runs the checks of TrustAuthorities on one certificate, and proposes nothing.
func (a *Admin) TryAuthority(c *x509.Certificate) error { return a.ValidateAuthority(c) }
