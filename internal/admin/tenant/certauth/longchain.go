package certauth

import (
	"bytes"
	"crypto/x509"
	"slices"

	"flotilla/catalog"
)

// A restore into another cluster keeps the ranks of two CAs in order if one has signed the other
// (chainRoutes). If a CA that nobody trusts lies between them, the catalog does not show that they
// share a chain. Only a client's chain does, and it then has at least two intermediates.
//
// So the restore marks each CA that may have been outranked in this way. A marked CA routes no
// client with such a chain, until an operator moves its clients. The mark is stored as a binding
// without a home, under markOf.

// markOf returns the ID under which the mark of the CA id is stored.
func markOf(id ID) ID { return hash([]byte(id), []byte("long chain")) }

func isMarked(v *catalog.View, id ID) bool {
	mark, found := Find(v, markOf(id))
	return found && !mark.HasHome()
}

// FindForChain is Find for one CA of a client's certificate. cas are all of its CAs that are known.
func FindForChain(v *catalog.View, id ID, cas []*x509.Certificate) (_ Binding, found bool) {
	b, found := Find(v, id)
	if found && isMarked(v, id) && hasTwoIntermediates(cas) {
		b.home = ""
	}
	return b, found
}

func hasTwoIntermediates(cas []*x509.Certificate) bool {
	intermediates := slices.DeleteFunc(slices.Clone(cas), isRoot)
	return slices.ContainsFunc(intermediates, func(ca *x509.Certificate) bool { return IDOf(ca) != IDOf(intermediates[0]) })
}

func isRoot(ca *x509.Certificate) bool { return bytes.Equal(ca.RawSubject, ca.RawIssuer) }

// allowsTwoIntermediates reports whether the constraints of ca permit two more CAs below it.
func allowsTwoIntermediates(ca *x509.Certificate) bool {
	return !ca.MaxPathLenZero && ca.MaxPathLen != 1
}

// mayBeFarAbove reports whether upper may be in the chain of lower, with another CA in between.
func mayBeFarAbove(upper, lower *x509.Certificate) bool {
	// A root is its own issuer, so this also rules out the root that has signed lower.
	hasOtherIssuer := !bytes.Equal(upper.RawIssuer, lower.RawIssuer) && IssuerOf(lower) != IDOf(upper)
	return !isRoot(lower) && allowsTwoIntermediates(upper) && hasOtherIssuer && IssuerOf(upper) != IDOf(lower)
}

// longChainRoutes returns the mark of ca if its binding own may yield to that of a CA which is
// neither its parent nor its child.
func longChainRoutes(v *catalog.View, ca *x509.Certificate, own Binding) []catalog.Revocation {
	if isMarked(v, IDOf(ca)) || mayYieldInLongChain(v, ca, own) {
		return []catalog.Revocation{nextRecord(caPrefix+string(markOf(IDOf(ca))), Binding{rank: inheritedRank})}
	}
	return nil
}

func mayYieldInLongChain(v *catalog.View, ca *x509.Certificate, own Binding) bool {
	if isRoot(ca) && !allowsTwoIntermediates(ca) {
		return false // This spares the CAs of the controller a look at all others.
	}
	for g := range v.Live() {
		for _, der := range g.Access.Authorities {
			other, err := x509.ParseCertificate([]byte(der))
			if err != nil || (!mayBeFarAbove(other, ca) && !mayBeFarAbove(ca, other)) {
				continue
			}
			b, found := Find(v, IDOf(other))
			if !found {
				b = Inherited([]string{g.Name})
			}
			if own.Merge(b).home != own.home {
				return true
			}
		}
	}
	return false
}

// unmark returns the changes that end the mark of ca, whose home is now the keyspace. The record
// is replaced and not removed, so that a standby copies the change.
func unmark(v *catalog.View, keyspace string, ca *x509.Certificate) []catalog.Change {
	if keyspace == "" || !isMarked(v, IDOf(ca)) {
		return nil
	}
	mark, _ := Find(v, markOf(IDOf(ca)))
	mark.home = fitToNote(keyspace)
	return store(v, caPrefix+string(markOf(IDOf(ca))), mark)
}
