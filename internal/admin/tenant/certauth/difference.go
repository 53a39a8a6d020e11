package certauth

import (
	"iter"
	"slices"
	"time"

	"flotilla/catalog"
)

// A keyspace's access (catalog.Access) says which clients may connect to it. Together with the
// cluster's revoked certificates, it sometimes has to be brought from one state to another. This
// file lists the changes between two such states, and says for each whether it keeps clients out
// (restricts) or lets them in (widens). The callers decide which of the changes to make:
//
//   - A restore makes all of them, but those that widen only with the operator's consent.
//   - A recovery makes those that restrict, and reports the others.
//   - The backup makes those that restrict, when it reads an earlier moment (Restricted).
//   - A standby cluster makes all of them, but waits for an operator if its source was restored.
//   - `flotilla apply` makes all of them, in an order that never leaves a keyspace more exposed.

// Subject is the part of access that an AccessChange concerns.
type Subject uint8

// The subjects.
const (
	// Suspension is whether all clients are kept out (catalog.Access.Suspended).
	Suspension Subject = iota + 1
	// Openness is whether clients without a certificate are let in (catalog.Access.Open).
	Openness
	// TrustedCA is a CA whose client certificates are accepted (catalog.Access.Authorities).
	TrustedCA
	// TrustedIssuer is another flotilla cluster whose certificates for this keyspace are accepted
	// (catalog.Access.Issuers).
	TrustedIssuer
	// Revoked is an entry in the cluster's list of revoked certificates.
	Revoked
)

// Effect says whether a change keeps clients out or lets them in. The zero value is for callers
// that also list changes which do not concern access.
type Effect uint8

// The effects.
const (
	// Restricts keeps clients out: it suspends, closes, distrusts or revokes.
	Restricts Effect = iota + 1
	// Widens lets clients in: it resumes, opens, trusts or ends a revocation.
	Widens
)

// AccessChange is one step from one state of access to another.
type AccessChange struct {
	Subject Subject
	Effect  Effect
	// CA is set for TrustedCA and TrustedIssuer, and Cluster for TrustedIssuer.
	CA      catalog.Authority
	Cluster string
	// Revocation is set for Revoked.
	Revocation catalog.Revocation
}

// Difference lists the changes that turn one state of a keyspace's access into another.
type Difference []AccessChange

// Of returns the changes in d that concern one of the given subjects.
func (d Difference) Of(subjects ...Subject) Difference {
	return slices.DeleteFunc(slices.Clone(d), func(c AccessChange) bool {
		return !slices.Contains(subjects, c.Subject)
	})
}

// That returns the changes in d that have the given effect, as in d.That(Widens).
func (d Difference) That(effect Effect) Difference {
	return slices.DeleteFunc(slices.Clone(d), func(c AccessChange) bool { return c.Effect != effect })
}

// CompareAccess returns the changes that turn a keyspace's access from one state into another. They
// come in this order: suspension, openness, the CAs and issuers that lose trust, and those that
// gain it. Two lists with the same elements in another order count as equal.
func CompareAccess(from, to catalog.Access) (d Difference) {
	// toggle adds the change of an on/off setting. Its arguments say whether the setting lets
	// clients in before and after the change.
	toggle := func(subject Subject, admitted, admits bool) {
		switch {
		case admitted && !admits:
			d = append(d, AccessChange{Subject: subject, Effect: Restricts})
		case !admitted && admits:
			d = append(d, AccessChange{Subject: subject, Effect: Widens})
		}
	}
	// authorities and issuers add a change for each element of these that is not in except.
	authorities := func(effect Effect, these, except []catalog.Authority) {
		for _, ca := range these {
			if !slices.Contains(except, ca) {
				d = append(d, AccessChange{Subject: TrustedCA, Effect: effect, CA: ca})
			}
		}
	}
	issuers := func(effect Effect, these, except []catalog.Issuer) {
		for _, i := range these {
			if !slices.Contains(except, i) {
				d = append(d, AccessChange{Subject: TrustedIssuer, Effect: effect, CA: i.CA, Cluster: i.Cluster})
			}
		}
	}

	toggle(Suspension, !from.Suspended, !to.Suspended)
	toggle(Openness, from.Open, to.Open)
	authorities(Restricts, from.Authorities, to.Authorities)
	issuers(Restricts, from.Issuers, to.Issuers)
	issuers(Widens, to.Issuers, from.Issuers)
	authorities(Widens, to.Authorities, from.Authorities)
	return d
}

// Restricted returns a with those changes towards other that restrict it. The result admits only
// the clients that both admit.
func Restricted(a, other catalog.Access) catalog.Access {
	a.Authorities, a.Issuers = slices.Clone(a.Authorities), slices.Clone(a.Issuers)
	for _, c := range CompareAccess(a, other).That(Restricts) {
		switch c.Subject {
		case Suspension:
			a.Suspended = true
		case Openness:
			a.Open = false
		case TrustedCA:
			a.Authorities = without(a.Authorities, c.CA)
		case TrustedIssuer:
			if i := slices.IndexFunc(a.Issuers, catalog.Issuer{Cluster: c.Cluster, CA: c.CA}.IsSameCA); i >= 0 {
				a.Issuers = without(a.Issuers, a.Issuers[i])
			}
		}
	}
	return a
}

// without removes an element from list, in place. It returns nil if none is left.
func without[T comparable](list []T, unwanted T) []T {
	list = slices.DeleteFunc(list, func(element T) bool { return element == unwanted })
	if len(list) == 0 {
		return nil
	}
	return list
}

// CompareRevocations returns the changes that turn the list from into the list to. It first yields,
// as Restricts, each entry of to that has not expired and revokes more than from does. It then
// yields, as Widens, each entry of from that is missing in to.
//
// A time in to that from has corrected counts as the corrected one.
//
// This package also stores notes of its own in the list of revocations (see IsRecord). They revoke
// nothing, and are left out.
//
// Both lists have an entry for each past tenant, and can be long. So an entry that is in both costs
// only a binary search.
func CompareRevocations(from Revocations, to []catalog.Revocation) iter.Seq[AccessChange] {
	return func(yield func(AccessChange) bool) {
		now := uint64(time.Now().Unix())
		kept := make([]bool, len(from))
		for _, r := range to {
			i, found := slices.BinarySearchFunc(from, r, catalog.Revocation.Compare)
			if found {
				kept[i] = true
				if from[i].Corrects(r) {
					r.At = from[i].At
				}
			}
			if (found && covers(from[i], r)) || r.Until < now || IsRecord(r) {
				continue
			}
			if !yield(AccessChange{Subject: Revoked, Effect: Restricts, Revocation: r}) {
				return
			}
		}

		for i, r := range from {
			if kept[i] || IsRecord(r) {
				continue
			}
			if !yield(AccessChange{Subject: Revoked, Effect: Widens, Revocation: r}) {
				return
			}
		}
	}
}

// covers reports whether old revokes every certificate that r does, and for at least as long. Both
// must have the same kind and name. The revocation of a keyspace applies to the certificates that
// were issued before its time At, so a later one revokes more. For the other kinds, At does
// not matter.
func covers(old, r catalog.Revocation) bool {
	return old.Until >= r.Until && (r.Kind != catalog.RevokedKeyspace || old.At >= r.At)
}
