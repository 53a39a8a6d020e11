package declared

import (
	"errors"
	"io"
	"maps"
	"slices"

	"go.yaml.in/yaml/v4"

	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/admin/tenant/retention"
	"flotilla/internal/util/textutil"
)

// File returns a description of s, the cluster's present state: applying the file to s would change
// nothing. It omits unknown quotas. It also omits "maintenance: none" and "suspended: false". An
// operator may later change those in an emergency, and a pipeline that applies the file regularly
// must not undo that.
//
// Keyspaces that are managed through Kubernetes Keyspace resources are left out, because their
// entries would go out of date. Applying such an entry later could trust a revoked CA, lock out the
// clients of the current CA, or put an empty keyspace in the place of a lost one.
func (s *State) File() File {
	f := File{Cluster: Cluster{Settings: withUnits(s.Settings)}, Keyspaces: []Keyspace{}}
	if f.Cluster.Settings["maintenance"] == "none" {
		delete(f.Cluster.Settings, "maintenance")
	}

	// Several keyspaces may trust one CA. Its home is the keyspace that gets its clients if they
	// name no keyspace. The file states the home only if an operator has chosen it, or if some
	// other keyspace trusts the CA too. So first collect the CAs of the second kind.
	trustedElsewhere := map[certauth.ID]bool{}
	for _, a := range s.Keyspaces {
		for i, ca := range a.Trust {
			if !a.routes[i].Home {
				trustedElsewhere[certauth.IDOf(ca)] = true
			}
		}
	}

	for _, name := range slices.Sorted(maps.Keys(s.Keyspaces)) {
		a := s.Keyspaces[name]
		if a.resourceCA() != nil {
			continue
		}
		k := a.Declare(name)
		k.Settings = withUnits(k.Settings)
		for i, ca := range a.Trust {
			route := a.routes[i]
			k.Trust[i].Home = route.Home && (route.Chosen || trustedElsewhere[certauth.IDOf(ca)])
			k.Trust[i].NoHome = route.NoHome
		}
		f.Keyspaces = append(f.Keyspaces, k)
	}

	if d := s.Standby; !d.IsZero() {
		f.Standby = &Standby{
			Of:          d.Of,
			Credentials: d.Credentials,
			Keyspaces:   d.Keyspaces,
			Except:      d.Except,
		}
	}
	return f
}

// withUnits returns a copy of settings in which a number of revisions has its unit.
func withUnits(settings map[string]string) map[string]string {
	settings = maps.Clone(settings)
	if value, found := settings["compaction"]; found {
		settings["compaction"] = retention.WithUnit(value)
	}
	return settings
}

// Declare returns the entry of a file for one keyspace. The entry declares the home of no CA.
func (a Actual) Declare(name string) Keyspace {
	k := Keyspace{Name: name, Settings: a.Settings, Trust: CAsOf(a.Trust), Open: &a.Open}
	// The quota is 0 if no replica has reported it.
	if a.Quota > 0 {
		k.Quota = textutil.FormatBinarySize(a.Quota)
	}
	if a.Suspended {
		k.Suspended = &a.Suspended
	}
	return k
}

// WriteYAML writes f as Parse reads it.
func (f File) WriteYAML(w io.Writer) error {
	d, err := yaml.NewDumper(w, yaml.WithV3Defaults(), yaml.WithIndent(2), yaml.WithLineWidth(-1))
	if err != nil {
		return err
	}
	return errors.Join(d.Dump(f), d.Close())
}
