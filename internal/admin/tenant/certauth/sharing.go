package certauth

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"slices"

	"flotilla/catalog"
)

// A certificate of a trusted CA names no keyspace. Once two keyspaces accept it, nothing tells
// whose client it is, and the order in which they have trusted the CA is no evidence. So a keyspace
// may begin to share clients with another only after an operator has chosen where those go if they
// name no keyspace. Choose stores that choice. This file finds the trust that still needs one.

// maxRivals limits the rivals that are reported for one CA.
const maxRivals = 16

// Trust says that a keyspace trusts a CA, or is about to.
type Trust struct {
	Keyspace string
	CA       ID

	ca     *x509.Certificate
	issuer ID
}

// NewTrust returns the Trust of a keyspace in ca.
func NewTrust(keyspace string, ca *x509.Certificate) Trust {
	return Trust{Keyspace: keyspace, CA: IDOf(ca), ca: ca, issuer: IssuerOf(ca)}
}

// Rival is another keyspace that accepts some clients of a CA. CA and Subject describe the CA that
// it trusts, which is the same one or lies in the same chain.
type Rival struct {
	Keyspace string
	CA       ID
	Subject  string
	// Unproven says that the chain is only possible: it would pass a CA that no keyspace trusts.
	Unproven bool
	// Distrusts says that the keyspace does not trust the CA, and is only its home.
	Distrusts bool
}

// Unchosen is a CA that a keyspace is about to trust, and whose home no operator has chosen. If it
// has Rivals, the trust is refused. No operator has chosen the home of their CAs either.
type Unchosen struct {
	CA      ID
	Subject string
	Rivals  []Rival
}

// Conflict says why the CA cannot be trusted beside r.
func (u Unchosen) Conflict(r Rival) string {
	const unchosen = "and nobody has chosen where its clients go if they name no keyspace"
	switch {
	case r.Distrusts:
		return fmt.Sprintf("%s is still bound to keyspace %s, %s", u.Subject, r.Keyspace, unchosen)
	case r.CA == u.CA:
		return fmt.Sprintf("keyspace %s has already trusted %s, %s", r.Keyspace, u.Subject, unchosen)
	case r.Unproven:
		return fmt.Sprintf("%s may be in one chain with %s of keyspace %s, since an intermediate is trusted without "+
			"its issuer, %s", u.Subject, r.Subject, r.Keyspace, unchosen)
	}
	return fmt.Sprintf("%s is in one chain with %s of keyspace %s, %s",
		u.Subject, r.Subject, r.Keyspace, unchosen)
}

// Refusal returns the message with which `keyspace trust` is refused for the first of these CAs
// that has a rival, or "" if none has.
func Refusal(keyspace string, all []Unchosen) string {
	for _, u := range all {
		if len(u.Rivals) == 0 {
			continue
		}
		r := u.Rivals[0]
		text := fmt.Sprintf("%s. Choose once: add --no-home to refuse such clients, or --move-clients to send them to %s",
			u.Conflict(r), keyspace)
		if !r.Distrusts {
			text += fmt.Sprintf(". To send them to %s, first run `flotilla keyspace trust %[1]s ITS-CA-FILE --move-clients`",
				r.Keyspace)
		}
		return text
	}
	return ""
}

func subjectOf(ca *x509.Certificate) string { return fmt.Sprintf("%.60q", ca.Subject) }

// Sharing finds the CAs that need a choice in one view of the catalog.
type Sharing struct {
	view *catalog.View
	// trusts is nil until it is needed, because it takes parsing every trusted CA.
	trusts []Trust
}

// SharingIn returns a Sharing for v. It is not safe for concurrent use.
func SharingIn(v *catalog.View) *Sharing { return &Sharing{view: v} }

// Unchosen returns those of cas that are new to the keyspace's tenant, and whose home no operator
// has chosen. The keyspace need not exist.
func (s *Sharing) Unchosen(keyspace string, cas ...*x509.Certificate) (all []Unchosen) {
	var added []Trust
	known := map[ID]bool{}
	for _, ca := range cas {
		t := NewTrust(keyspace, ca)
		known[t.CA] = true
		if !MadeByController(ca) && !IsChosen(s.view, t.CA) {
			added = append(added, t)
		}
	}
	if len(added) == 0 {
		return nil
	}

	own, others := s.splitByTenant(keyspace)
	for _, t := range s.trusts {
		known[t.CA] = true
	}
	for _, t := range added {
		if !slices.ContainsFunc(own, func(old Trust) bool { return old.CA == t.CA }) {
			all = append(all, Unchosen{CA: t.CA, Subject: subjectOf(t.ca), Rivals: s.rivals(t, others, known)})
		}
	}
	return all
}

// rivals returns one rival of t for each CA in others whose home no operator has chosen.
func (s *Sharing) rivals(t Trust, others []Trust, known map[ID]bool) []Rival {
	rivals := liveHome(s.view, t.Keyspace, t.ca)
	for _, other := range others {
		if len(rivals) == maxRivals {
			break
		}
		if slices.ContainsFunc(rivals, func(r Rival) bool { return r.CA == other.CA }) {
			continue
		}
		if r, shares := t.RivalOf(other, known); shares && !IsChosen(s.view, other.CA) {
			rivals = append(rivals, r)
		}
	}
	return rivals
}

// splitByTenant returns what the keyspace's tenant trusts, and what all others do. A tenant is one
// keyspace, or the keyspaces of one Keyspace resource, which all trust that resource's CA.
func (s *Sharing) splitByTenant(keyspace string) (own, others []Trust) {
	if s.trusts == nil {
		s.trusts = trustsOf(s.view)
	}
	resourceCAs := map[ID]bool{}
	for _, t := range s.trusts {
		if t.Keyspace == keyspace && MadeByController(t.ca) {
			resourceCAs[t.CA] = true
		}
	}
	isOwn := map[string]bool{keyspace: true}
	for _, t := range s.trusts {
		if resourceCAs[t.CA] {
			isOwn[t.Keyspace] = true
		}
	}

	for _, t := range s.trusts {
		if isOwn[t.Keyspace] {
			own = append(own, t)
		} else {
			others = append(others, t)
		}
	}
	return own, others
}

// trustsOf returns what the live keyspaces trust. The result is never nil.
func trustsOf(v *catalog.View) []Trust {
	all, parsed := []Trust{}, map[catalog.Authority]Trust{}
	for g := range v.Live() {
		for _, der := range g.Access.Authorities {
			t, found := parsed[der]
			if !found {
				ca, err := x509.ParseCertificate([]byte(der))
				if err != nil {
					continue // Such a CA has no clients.
				}
				t = NewTrust(g.Name, ca)
				parsed[der] = t
			}
			t.Keyspace = g.Name
			all = append(all, t)
		}
	}
	return all
}

// liveHome returns the keyspace to which the stored binding of ca leads, if that is another one and
// exists. It need not trust ca: its own trust may be under way, since the binding is stored first.
func liveHome(v *catalog.View, keyspace string, ca *x509.Certificate) []Rival {
	b, _ := Find(v, IDOf(ca))
	if !b.HasHome() || b.LeadsTo(keyspace) {
		return nil
	}
	for g := range v.Live() {
		if b.LeadsTo(g.Name) {
			_, trusting := effectiveBinding(v, ca)
			distrusts := !slices.Contains(trusting, g.Name)
			return []Rival{{Keyspace: g.Name, CA: IDOf(ca), Subject: subjectOf(ca), Distrusts: distrusts}}
		}
	}
	return nil
}

// HasLostRace reports whether another keyspace has become the home of one of these CAs since they
// were found to have no rival.
func HasLostRace(v *catalog.View, keyspace string, unchosen []Unchosen, cas []*x509.Certificate) bool {
	return slices.ContainsFunc(cas, func(ca *x509.Certificate) bool {
		wasUnchosen := slices.ContainsFunc(unchosen, func(u Unchosen) bool { return u.CA == IDOf(ca) })
		return wasUnchosen && !IsChosen(v, IDOf(ca)) && len(liveHome(v, keyspace, ca)) > 0
	})
}

// RivalOf reports whether some client that t accepts may be accepted under other too. known has the
// CAs through which a chain can be followed upwards.
func (t Trust) RivalOf(other Trust, known map[ID]bool) (_ Rival, shares bool) {
	isProven := bytes.Equal(t.ca.RawSubjectPublicKeyInfo, other.ca.RawSubjectPublicKeyInfo) ||
		t.hasSigned(other) || other.hasSigned(t)
	if !isProven && !t.mayBeAbove(other, known) && !other.mayBeAbove(t, known) {
		return Rival{}, false
	}
	return Rival{Keyspace: other.Keyspace, CA: other.CA, Subject: subjectOf(other.ca), Unproven: !isProven}, true
}

// mayBeAbove reports whether t may be in the chain of lower, with an unknown CA in between. If the
// issuer of lower is known, it is compared with t in its own right.
func (t Trust) mayBeAbove(lower Trust, known map[ID]bool) bool {
	return !isRoot(lower.ca) && !known[lower.issuer] && mayBeFarAbove(t.ca, lower.ca)
}

func (t Trust) hasSigned(lower Trust) bool {
	if isRoot(lower.ca) || !bytes.Equal(lower.ca.RawIssuer, t.ca.RawSubject) {
		return false
	}
	// A signature takes long to check, and many tenants' CAs have the same name.
	if len(lower.ca.AuthorityKeyId) >= minKeyID && len(t.ca.SubjectKeyId) >= minKeyID {
		return lower.issuer == t.CA
	}
	return lower.ca.CheckSignatureFrom(t.ca) == nil
}
