package etcd

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/stage"
)

const (
	// trustWait bounds how long a handshake waits for the catalog, in case a CA has only just been
	// trusted at another node.
	trustWait = time.Second
	// manyCandidates is the number of possible issuers above which the search for a certificate's
	// issuer is costly. Such searches run one at a time.
	manyCandidates = 16
)

// trustedCA is a CA that keyspaces trust. sequence numbers the CAs in the order in which this node
// has met them.
type trustedCA struct {
	cert     *x509.Certificate
	sequence uint64
}

// trustIndex has the trusted CAs of one view of the catalog, by their encoding (DER) and by their
// subject. lastSequence is the highest sequence number that a CA has got so far. The index is
// immutable.
type trustIndex struct {
	byDER     map[catalog.Authority]*trustedCA
	bySubject map[string][]*trustedCA
	// groups are the keyspaces that trust each CA.
	groups       map[*trustedCA][]flotilla.GroupID
	lastSequence uint64
	// view is the view of the catalog from which the index was made.
	view *catalog.View
}

// trustState is the newest view of the catalog that anyone has asked about, and its index. A new
// index is made only if the Access of some group has changed. An Access says who may use a
// keyspace, and includes the CAs that it trusts.
type trustState struct {
	view  *catalog.View
	index *trustIndex
}

// trust finds the keyspaces that accept a foreign certificate, which is one from another CA than
// the cluster's. Each keyspace lists the CAs that it trusts in the catalog. A view is the catalog's
// state at one moment.
//
// A CA may also have a binding, which ties it to one keyspace name, called its home. A client with
// a certificate from that CA reaches the home if it names no keyspace.
//
// The search has three steps:
//
//  1. trust.stateAt returns the index of all trusted CAs.
//  2. trust.check looks up the CAs that are named as an issuer in the client's chain (candidates),
//     and verifies the chain against each. Those that pass are the certificate's signers.
//  3. The keyspaces that trust any signer accept the certificate.
//
// Every call needs the answer, so a connection keeps its trustResult for as long as the index of
// CAs is the same. When the index changes, the connection checks signatures only against the CAs
// that are new, which it recognizes by their sequence numbers.
type trust struct {
	state atomic.Pointer[trustState]
	// mu is held while the state is replaced. searching is held during a search among more than
	// manyCandidates CAs.
	mu, searching sync.Mutex
}

// stateAt returns the state for view, or for a newer view. It never goes back, so a caller with an
// old view cannot bring back a CA that has since been distrusted.
func (t *trust) stateAt(view *catalog.View) *trustState {
	if s := t.state.Load(); s != nil && s.view.Topology.Version >= view.Topology.Version {
		return s
	}
	t.mu.Lock()
	defer t.mu.Unlock()

	was := t.state.Load()
	if was == nil {
		was = &trustState{&catalog.View{}, &trustIndex{view: view}}
	} else if was.view.Topology.Version >= view.Topology.Version {
		return was
	}

	now := &trustState{view, was.index}
	for g := range view.ChangedSince(was.view) {
		if old, _ := was.view.FindGroup(g.ID); !old.Access.Equal(g.Access) {
			now.index = was.index.next(view)
			break
		}
	}
	t.state.Store(now)
	return now
}

// next returns the index of view. It parses only the CAs that the receiver, which is the previous
// index, lacks.
func (index *trustIndex) next(view *catalog.View) *trustIndex {
	next := &trustIndex{
		byDER:        map[catalog.Authority]*trustedCA{},
		bySubject:    map[string][]*trustedCA{},
		groups:       map[*trustedCA][]flotilla.GroupID{},
		lastSequence: index.lastSequence,
		view:         view,
	}
	for g := range view.Live() {
		for _, der := range g.Access.Authorities {
			ca := next.addCA(der, index)
			if ca == nil {
				// The node that accepted this CA could parse it, but may run another version. Skip
				// the CA, so that it lets nobody in here.
				continue
			}
			next.groups[ca] = append(next.groups[ca], g.ID)
		}
	}
	return next
}

// addCA returns the entry for the CA der in an index that is being built, and adds it if needed. A
// CA that the previous index has keeps its entry. addCA returns nil if der cannot be parsed.
func (index *trustIndex) addCA(der catalog.Authority, previous *trustIndex) *trustedCA {
	if ca := index.byDER[der]; ca != nil {
		return ca
	}
	ca := previous.byDER[der]
	if ca == nil {
		cert, err := x509.ParseCertificate([]byte(der))
		if err != nil {
			return nil
		}
		index.lastSequence++
		ca = &trustedCA{cert: cert, sequence: index.lastSequence}
	}
	subject := string(ca.cert.RawSubject)
	index.byDER[der] = ca
	index.bySubject[subject] = append(index.bySubject[subject], ca)
	return ca
}

// trustResult is the result of checking one certificate against an index. It is immutable.
type trustResult struct {
	index *trustIndex
	// signers are the CAs to which the certificate has a valid chain. groups are the keyspaces that
	// trust at least one signer, sorted.
	signers []*trustedCA
	groups  []flotilla.GroupID
	// boundKeyspace is the home of the certificate's CAs, if that keyspace is among groups.
	// Otherwise it is empty.
	boundKeyspace string
	// isBound says that the certificate's CAs have a home, even if that keyspace is gone or
	// distrusts them.
	isBound bool
	// expires is when the first of the chains to the signers expires.
	expires time.Time
	// chainErr is why a chain to a CA was not valid.
	chainErr error
}

// check finds the keyspaces in the index x that trust a certificate chain. was is the result for
// the same chain from an earlier index. The signers of was are kept if they are still trusted, and
// only newer CAs are tried.
func (t *trust) check(x *trustIndex, chain []*x509.Certificate, was *trustResult) *trustResult {
	v := &trustResult{index: x, expires: was.expires, chainErr: was.chainErr}
	for _, ca := range was.signers {
		if x.groups[ca] != nil {
			v.signers = append(v.signers, ca)
		}
	}

	candidates := x.candidates(chain, was.index.lastSequence)
	// Many tenants can have CAs of the same name, such as etcd-ca, and each candidate costs a check
	// of a signature. Any client can cause such a search, so these searches run one at a time, and
	// take at most one CPU.
	if len(candidates) > manyCandidates {
		t.searching.Lock()
		defer t.searching.Unlock()
	}

	for _, c := range candidates {
		if !slices.Contains(v.signers, c.signer) {
			v.try(c, chain)
		}
	}

	for _, ca := range v.signers {
		v.groups = append(v.groups, x.groups[ca]...)
	}
	slices.Sort(v.groups)
	v.groups = slices.Compact(v.groups)
	bound := x.bindingOf(chain, v.signers)
	v.isBound = bound.HasHome()
	// Look for the home among the keyspaces that trust the certificate.
	i := slices.IndexFunc(v.groups, func(id flotilla.GroupID) bool {
		return bound.LeadsTo(x.view.NameOf(id))
	})
	if i >= 0 {
		v.boundKeyspace = x.view.NameOf(v.groups[i])
	}
	return v
}

// bindingOf merges the bindings of a certificate's CAs. The result gives the keyspace that the
// client reaches if it names none. If the catalog has no binding for a signer, one is derived from
// the names of the keyspaces that trust the signer.
//
// The stored bindings of all other CAs in the chain count too, even if no keyspace trusts those CAs
// any more. Otherwise the clients of a deleted keyspace would land in another keyspace that trusts
// a parent or an intermediate CA. That part of the chain is unverified, which is safe: a binding
// only chooses among the keyspaces that the client could name anyway.
func (index *trustIndex) bindingOf(chain []*x509.Certificate, signers []*trustedCA) (bound certauth.Binding) {
	cas := slices.Clone(chain[1:])
	for _, ca := range signers {
		cas = append(cas, ca.cert)
	}
	for _, ca := range signers {
		b, stored := certauth.FindForChain(index.view, certauth.IDOf(ca.cert), cas)
		if !stored {
			var names []string
			for _, id := range index.groups[ca] {
				names = append(names, index.view.NameOf(id))
			}
			b = certauth.Inherited(names)
		}
		bound = bound.Merge(b)
	}

	for _, cert := range chain {
		own, _ := certauth.FindForChain(index.view, certauth.IDOf(cert), cas)
		issuer, _ := certauth.FindForChain(index.view, certauth.IssuerOf(cert), cas)
		bound = bound.Merge(own).Merge(issuer)
	}
	return bound
}

// candidate is a CA that may have signed one certificate of a chain.
type candidate struct {
	signer *trustedCA
	signed *x509.Certificate
}

// candidates returns the CAs that may have signed a certificate of the chain. It considers only CAs
// whose sequence number is greater than the argument after.
func (index *trustIndex) candidates(chain []*x509.Certificate, after uint64) (found []candidate) {
	for i, cert := range chain {
		// Skip a root that the client sends along. It is found as the issuer of another
		// certificate.
		if i > 0 && selfSigned(cert) {
			continue
		}
		for _, ca := range index.bySubject[string(cert.RawIssuer)] {
			// The key identifiers must match, if both certificates have one.
			wanted, has := cert.AuthorityKeyId, ca.cert.SubjectKeyId
			if ca.sequence > after && (len(wanted) == 0 || len(has) == 0 || bytes.Equal(wanted, has)) {
				found = append(found, candidate{ca, cert})
			}
		}
	}
	return found
}

// try adds the candidate to the signers if the chain is valid with it as the root.
func (result *trustResult) try(c candidate, chain []*x509.Certificate) {
	if err := c.signed.CheckSignatureFrom(c.signer.cert); err != nil {
		// Usually this is another CA of the same name. Only a weak algorithm is worth telling
		// the client.
		if _, weak := errors.AsType[x509.InsecureAlgorithmError](err); weak {
			result.chainErr = err
		}
		return
	}

	options := x509.VerifyOptions{
		Roots:         x509.NewCertPool(),
		Intermediates: x509.NewCertPool(),
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	options.Roots.AddCert(c.signer.cert)
	for _, cert := range chain[1:] {
		options.Intermediates.AddCert(cert)
	}

	paths, err := chain[0].Verify(options)
	if err != nil {
		result.chainErr = err
		return
	}

	result.signers = append(result.signers, c.signer)
	for _, cert := range paths[0] {
		if result.expires.IsZero() || cert.NotAfter.Before(result.expires) {
			result.expires = cert.NotAfter
		}
	}
}

// trustedBy returns the keyspaces that trust the connection's foreign certificate, as of view or
// later. They are sorted, and must not be changed.
func (c *conn) trustedBy(view *catalog.View) []flotilla.GroupID {
	if c.credential.kind != foreignCertificate {
		return nil
	}
	return c.trustResultAt(view).groups
}

// trustResultAt returns the trust result for the connection's foreign certificate, as of view or
// later. It also closes the connection if a keyspace has revoked its trust, or if the certificate
// is now bound to another keyspace. That ends the client's streams in the former keyspace.
func (c *conn) trustResultAt(view *catalog.View) *trustResult {
	t := &c.listener.trust
	if result := c.trustResult.Load(); result != nil && result.index == t.stateAt(view).index {
		return result
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	now, was := t.stateAt(view), c.trustResult.Load()
	if was == nil {
		was = &trustResult{index: &trustIndex{}}
	}

	result := t.check(now.index, c.credential.chain, was)
	c.trustResult.Store(result)
	// The expiry comes earlier if another keyspace has begun to trust the certificate, through a CA
	// that expires sooner.
	if result.expires.Before(was.expires) {
		c.disconnectAt(result.expires)
	}

	if result.lostKeyspace(was, now.view) || result.changedHome(was) {
		c.disconnect()
	}
	return result
}

// lostKeyspace reports whether a keyspace has stopped trusting the certificate since the earlier
// result was. A deleted keyspace does not count while others still trust the certificate. Its own
// streams end with it, and the connection can keep serving the others.
func (result *trustResult) lostKeyspace(was *trustResult, view *catalog.View) bool {
	for _, id := range was.groups {
		if _, stillTrusts := slices.BinarySearch(result.groups, id); stillTrusts {
			continue
		}
		if !isDeleted(view, id) || len(result.groups) == 0 {
			return true
		}
	}
	return false
}

// isDeleted reports whether the keyspace id is deleted for its clients, as it is from the first
// step of its deletion on.
func isDeleted(view *catalog.View, id flotilla.GroupID) bool {
	at := view.StageOf(id)
	return at == stage.Deleting || at == stage.Deleted
}

// changedHome reports whether the certificate was bound to one keyspace in the earlier result was,
// and is now bound to another.
func (result *trustResult) changedHome(was *trustResult) bool {
	return was.boundKeyspace != "" && result.boundKeyspace != "" && result.boundKeyspace != was.boundKeyspace
}

// awaitTrust returns the time at which the foreign certificate of a new connection expires, or the
// reason why no keyspace accepts it. If none does, this node's catalog may be behind, so it catches
// up once and looks again. l.catchUpLimiter limits how often handshakes can cause that.
func (l *listener) awaitTrust(ctx context.Context, c *conn) (expires time.Time, _ error) {
	if len(c.trustedBy(l.view())) == 0 && l.catchUpLimiter.Allow() {
		ctx, cancel := context.WithTimeout(ctx, trustWait)
		defer cancel()
		// Bring the catalog up to date. The call of trustedBy then refreshes c.trustResult.
		l.catchUp(ctx)
		c.trustedBy(l.view())
	}
	switch result, leaf := c.trustResult.Load(), c.credential.chain[0]; {
	case len(result.groups) > 0:
		return result.expires, nil
	case result.chainErr != nil:
		return expires, explainInvalid(leaf, result.chainErr)
	default:
		return expires, fmt.Errorf("no keyspace trusts %.100q, the issuer of the client's certificate: "+
			"send its intermediate certificates too, or have the operator run `flotilla keyspace trust NAME ca.crt`",
			leaf.Issuer)
	}
}

// disconnectIfAccessLost closes the connection if it has lost its access: its certificate is
// revoked, its CA is not trusted any more, or it relies on a keyspace that has stopped admitting
// callers without a certificate.
func (c *conn) disconnectIfAccessLost() {
	c.disconnectIfRevoked()
	// As a side effect, this disconnects a client whose CA is no longer trusted.
	c.trustedBy(c.listener.view())
	c.disconnectIfNoLongerOpen()
}

// followAccess runs until the server closes. Whenever the Access of any group has changed, or a
// node is removed, it checks all streams (endDenied) and connections (disconnectIfAccessLost).
func (s *Server) followAccess() {
	var checked *trustIndex
	checkedRemoved := 0
	for view := range s.host.Topology(s.ctx) {
		// The index is replaced whenever any Access changes, not only when the CAs do.
		index, removed := s.listener.trust.stateAt(view).index, certauth.CountRemoved(view)
		if index != checked || removed != checkedRemoved {
			checked, checkedRemoved = index, removed
			s.endDenied()
			for _, c := range s.listener.connections() {
				c.disconnectIfAccessLost()
			}
		}
	}
}
