package certauth

import (
	"crypto/x509"
	"slices"

	"flotilla/catalog"
)

// ControllerOrganization is in the subject of each CA that the controller of the Keyspace
// resource makes.
const ControllerOrganization = "flotilla-controller"

// inUseRank is the lowest rank in the record of a name that was deleted while in use. Older
// versions read it as any other deleted name.
const inUseRank = 2 * inheritedRank

// MadeByController reports whether a CA was made for a Keyspace resource, and not trusted by an
// operator.
func MadeByController(ca *x509.Certificate) bool {
	return slices.Contains(ca.Subject.Organization, ControllerOrganization)
}

// BeforeDelete returns the changes to make after those of BeforeDistrust, if the keyspace is then
// deleted. They record that a Keyspace resource still uses it. The controller distrusts its CA
// before it deletes or retains a keyspace, so such a deletion was not the tenant's.
func BeforeDelete(v *catalog.View, g *catalog.Group) []catalog.Change {
	inUse := slices.ContainsFunc(g.Access.Authorities, func(der catalog.Authority) bool {
		ca, err := x509.ParseCertificate([]byte(der))
		return err == nil && MadeByController(ca)
	})
	if !inUse || g.Until != 0 { // a keyspace that a restore has set aside is not in use
		return nil
	}
	others := slices.DeleteFunc(slices.Clone(records(v, deletedPrefix)), func(r catalog.Revocation) bool {
		return r.Until < inUseRank
	})
	b := Binding{home: shorten(g.Name), rank: inUseRank + v.Topology.Version}
	return append(dropOldest(others), catalog.Revoke{Revocation: nextRecord(deletedKey(g.Name), b)})
}

// WasInUse reports whether a Keyspace resource still used the last keyspace of a free name when
// that was deleted. Forget ends that.
func WasInUse(v *catalog.View, name string) bool {
	b, _ := find(v, deletedKey(name))
	return b.rank >= inUseRank
}
