package certauth

import (
	"crypto/x509"
	"slices"

	"flotilla/catalog"
)

// ControllerOrganization is in the subject of each CA that the controller makes. The controller
// (deploy/controller) is the program that manages a keyspace for each Kubernetes resource of the
// kind Keyspace.
const ControllerOrganization = "flotilla-controller"

// inUseRank marks a keyspace that was deleted while a Kubernetes Keyspace resource still used it.
//
// The catalog remembers the name of a deleted keyspace in a record, which has the form of a Binding
// (see stored.go). The record's field home holds the name, and a number of at least inUseRank in
// its field rank is the mark. Older versions read the record like that of any other deleted name.
const inUseRank = 2 * inheritedRank

// MadeByController reports whether a CA was made for a Keyspace resource, and not trusted by an
// operator.
func MadeByController(ca *x509.Certificate) bool {
	return slices.Contains(ca.Subject.Organization, ControllerOrganization)
}

// BeforeDelete returns the changes to the catalog that mark the keyspace g as deleted while in use,
// or nil if no Keyspace resource uses g. Make them before g is deleted, and after the changes of
// BeforeDistrust.
//
// g is in use if it still trusts a CA that the controller has made. When a tenant gives up its
// resource, the controller distrusts that CA first, and only then deletes the keyspace or keeps
// (retains) it. So if the CA is still trusted, the tenant cannot have asked for this deletion.
func BeforeDelete(v *catalog.View, g *catalog.Group) []catalog.Change {
	inUse := slices.ContainsFunc(g.Access.Authorities, func(der catalog.Authority) bool {
		ca, err := x509.ParseCertificate([]byte(der))
		return err == nil && MadeByController(ca)
	})
	// A keyspace with a deadline (Until) was set aside by a restore, and is not in use.
	if !inUse || g.Stage().IsSetAside() {
		return nil
	}
	inUseRecords := slices.DeleteFunc(slices.Clone(records(v, deletedPrefix)), func(r catalog.Revocation) bool {
		// A record's Until field holds its rank. Leave only the records with the mark.
		return r.Until < inUseRank
	})
	// The topology's version only rises, so adding it gives a later record a higher rank.
	// dropOldest limits the number of marked records, and goes by that order.
	b := Binding{home: fitToNote(g.Name), rank: inUseRank + v.Topology.Version}
	return append(dropOldest(v, inUseRecords), catalog.Revoke{Revocation: nextRecord(deletedKey(g.Name), b)})
}

// WasInUse reports whether the last keyspace with this name, which is free now, was deleted while a
// Keyspace resource still used it. It is false again once the operator has told the cluster to
// forget the name (Forget).
func WasInUse(v *catalog.View, name string) bool {
	b, _ := findByKey(v, deletedKey(name))
	return b.rank >= inUseRank
}
