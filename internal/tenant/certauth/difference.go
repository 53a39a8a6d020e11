package certauth

import (
	"iter"
	"slices"
	"time"

	"flotilla/catalog"
)

// This file is the one place that says how two states of access differ, and whether a change keeps
// clients out or lets them in. Its users only choose among the changes:
//
//   - A restore makes all of them, and those that widen only with consent.
//   - A recovery repeats those that restrict, and reports the others.
//   - A standby makes all of them, but waits for an operator if its source was restored.
//   - `flotilla apply` makes all of them, in an order that never leaves a keyspace more exposed.

// Subject is the part of access that an AccessChange concerns.
type Subject uint8

// The subjects.
const (
	// Suspension is catalog.Access.Suspended.
	Suspension Subject = iota + 1
	// Openness is catalog.Access.Open.
	Openness
	// TrustedCA is one of catalog.Access.Authorities.
	TrustedCA
	// TrustedIssuer is one of catalog.Access.Issuers.
	TrustedIssuer
	// Revoked is one of a cluster's revocations.
	Revoked
)

// Effect says what a change does to clients. The zero value is for changes of anything but access.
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

// Of returns the changes of some subjects.
func (d Difference) Of(subjects ...Subject) Difference {
	return slices.DeleteFunc(slices.Clone(d), func(c AccessChange) bool {
		return !slices.Contains(subjects, c.Subject)
	})
}

// That returns the changes that have an effect.
func (d Difference) That(effect Effect) Difference {
	return slices.DeleteFunc(slices.Clone(d), func(c AccessChange) bool { return c.Effect != effect })
}

// CompareAccess returns the changes that turn a keyspace's access from one state into another: its
// suspension, its openness, the trust that ends, and the trust that begins. The order of the lists
// in a state is no difference.
func CompareAccess(from, to catalog.Access) (d Difference) {
	toggle := func(subject Subject, admitted, admits bool) {
		switch {
		case admitted && !admits:
			d = append(d, AccessChange{Subject: subject, Effect: Restricts})
		case !admitted && admits:
			d = append(d, AccessChange{Subject: subject, Effect: Widens})
		}
	}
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

// CompareRevocations returns the changes that turn one list of revocations into another. First come
// the unexpired revocations of to that revoke more than from does, in their order. Then come those
// of from that to lacks. The records of this package revoke nothing, and are left out.
//
// Both lists have an entry for each past tenant, so an entry that is in both costs only a search.
func CompareRevocations(from Revocations, to []catalog.Revocation) iter.Seq[AccessChange] {
	return func(yield func(AccessChange) bool) {
		now := uint64(time.Now().Unix())
		kept := make([]bool, len(from))
		for _, r := range to {
			i, found := slices.BinarySearchFunc(from, r, catalog.Revocation.Compare)
			if found {
				kept[i] = true
			}
			if found && covers(from[i], r) || r.Until < now || IsRecord(r) {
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

// covers reports whether old revokes every certificate that r does, and for as long. Both have the
// same kind and name. Only for a keyspace does the time decide which certificates are meant.
func covers(old, r catalog.Revocation) bool {
	return old.Until >= r.Until && (r.Kind != catalog.RevokedKeyspace || old.At >= r.At)
}
