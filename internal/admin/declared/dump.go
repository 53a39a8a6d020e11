package declared

import (
	"errors"
	"io"
	"maps"
	"slices"

	"go.yaml.in/yaml/v3"

	"flotilla/internal/tenant/certauth"
	"flotilla/internal/util/textutil"
)

// File returns the description whose plan for s is empty. It omits a quota that is unknown. It also
// omits that no node is in maintenance and that a keyspace is not suspended, so that a pipeline
// which applies it does not undo an operator's emergency measure.
//
// The keyspaces of Keyspace resources are left out. Applied later, their entries would trust a
// revoked CA, lock out the clients of the current one, and put an empty keyspace in the place of a
// lost one.
func (s *State) File() File {
	f := File{Cluster: Cluster{Settings: maps.Clone(s.Settings)}, Keyspaces: []Keyspace{}}
	if f.Cluster.Settings["maintenance"] == "none" {
		delete(f.Cluster.Settings, "maintenance")
	}

	elsewhere := map[certauth.ID]bool{} // the CAs that a keyspace trusts without being their home
	for _, a := range s.Keyspaces {
		for i, ca := range a.Trust {
			if !a.home[i] {
				elsewhere[certauth.IDOf(ca)] = true
			}
		}
	}

	for _, name := range slices.Sorted(maps.Keys(s.Keyspaces)) {
		a := s.Keyspaces[name]
		if a.resourceCA() != nil {
			continue
		}
		k := a.Declare(name)
		for i, ca := range a.Trust {
			k.Trust[i].Home = a.home[i] && elsewhere[certauth.IDOf(ca)]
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

// Declare returns the entry of a file for one keyspace. It is the home of no CA.
func (a Actual) Declare(name string) Keyspace {
	k := Keyspace{Name: name, Settings: a.Settings, Trust: CAsOf(a.Trust), Open: &a.Open}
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
	e := yaml.NewEncoder(w)
	e.SetIndent(2)
	return errors.Join(e.Encode(f), e.Close())
}
