package certauth

import (
	"crypto/x509"
	"slices"

	"flotilla/catalog"
)

// ControllerOrganization is in the subject of each CA that the controller of the Keyspace
// resource makes.
const ControllerOrganization = "flotilla-controller"

// inUseRank marks a keyspace that was deleted while a Kubernetes Keyspace resource still used it.
// The catalog keeps a record of a deleted name (see stored.go), and a rank of at least inUseRank in
// that record is the mark. Older versions read the record like that of any other deleted name.
const inUseRank = 2 * inheritedRank

// MadeByController reports whether a CA was made for a Keyspace resource, and not trusted by an
// operator.
func MadeByController(ca *x509.Certificate) bool {
	return slices.Contains(ca.Subject.Organization, ControllerOrganization)
}

// BeforeDelete returns the changes to make before a keyspace is deleted, after those of
// BeforeDistrust. If the keyspace still trusts a CA of the controller, the changes record that a
// Keyspace resource uses it. The controller distrusts its CA before it deletes or retains a
// keyspace, so this deletion cannot have come from the tenant.
func BeforeDelete(v *catalog.View, g *catalog.Group) []catalog.Change {
	inUse := slices.ContainsFunc(g.Access.Authorities, func(der catalog.Authority) bool {
		ca, err := x509.ParseCertificate([]byte(der))
		return err == nil && MadeByController(ca)
	})
	// A keyspace with a deadline (Until) was set aside by a restore, and is not in use.
	if !inUse || g.Until != 0 {
		return nil
	}
	inUseRecords := slices.DeleteFunc(slices.Clone(records(v, deletedPrefix)), func(r catalog.Revocation) bool {
		// A record's Until field holds its rank. Leave only the records with the mark.
		return r.Until < inUseRank
	})
	// Adding the topology's version orders the records by age, so that the oldest can be dropped.
	b := Binding{home: fitToNote(g.Name), rank: inUseRank + v.Topology.Version}
	return append(dropOldest(inUseRecords), catalog.Revoke{Revocation: nextRecord(deletedKey(g.Name), b)})
}

// WasInUse reports whether the last keyspace with this name, which is free now, was deleted while a
// Keyspace resource still used it. It is false again after Forget.
func WasInUse(v *catalog.View, name string) bool {
	b, _ := findByKey(v, deletedKey(name))
	return b.rank >= inUseRank
}
