package pki

import (
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/internal/util/certlife"
)

// WarnBefore is the longest time for which the expiry of credentials is warned of. A certificate
// that lives less than four times as long is warned of in the last quarter of its life.
const WarnBefore = certlife.MaxWarning

// renewCA is the advice for an operator whose CA expires.
const renewCA = "make a new CA with `flotilla cert init` or at your CA service, add it to every ca.crt, issue new certificates, send SIGHUP"

// Expiry says when a set of credentials expires (At), and whose they are (Holder).
type Expiry struct {
	At     time.Time
	Holder Name
	// Authority is true if the CA that signed the holder's certificate expires before the
	// certificate does.
	Authority bool
	// Issued is when the life of the expiring certificate began. If it is zero, the life counts as
	// long.
	Issued time.Time
}

func (e Expiry) life() certlife.Life { return certlife.Life{Begins: e.Issued, Ends: e.At} }

// Expiry returns the time at which others stop accepting c. That is when its certificate expires,
// or earlier if its chain to a trusted CA expires first. A chain is valid until the first of its
// certificates expires. If there are several chains, the one that lasts longest counts.
func (c *Credentials) Expiry() Expiry {
	return slices.MinFunc(c.Expiries(), func(a, b Expiry) int { return a.At.Compare(b.At) })
}

// Expiries returns the expiry of c's certificate, and then that of each CA in its chain.
func (c *Credentials) Expiries() []Expiry {
	var longest []*x509.Certificate
	for _, chain := range c.verifiedChains {
		if longest == nil || byEnd(slices.MinFunc(chain, byEnd), slices.MinFunc(longest, byEnd)) > 0 {
			longest = chain
		}
	}

	leaf := certlife.Of(c.Certificate.Leaf)
	all := []Expiry{{At: leaf.Ends, Holder: c.Name, Issued: leaf.Begins}}
	for _, ca := range longest[min(1, len(longest)):] {
		all = append(all, Expiry{At: ca.NotAfter, Holder: c.Name, Authority: true, Issued: ca.NotBefore})
	}
	return all
}

// Due returns the expiry to warn of at the time now. It is the earliest of those whose warning has
// begun, or c.Expiry() if none has. So a CA is warned of in time, although the short certificates
// that it signs all end before it.
func (c *Credentials) Due(now time.Time) Expiry {
	due := slices.DeleteFunc(c.Expiries(), func(e Expiry) bool { return e.Warning(now) == "" })
	if len(due) == 0 {
		return c.Expiry()
	}
	// If a certificate ends together with its CA, name the CA, since a renewal would not help.
	slices.Reverse(due)
	return slices.MinFunc(due, func(a, b Expiry) int { return a.At.Compare(b.At) })
}

func byEnd(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

// Warning returns a sentence that says whose certificate expires, and when. It returns "" before
// the last quarter of the certificate's life, and while the expiry is more than WarnBefore away.
func (e Expiry) Warning(now time.Time) string {
	if now.Before(e.life().Warning()) {
		return ""
	}
	what := "the certificate of " + e.Holder.holder()
	verb := "expires"
	if e.Authority {
		what = "the CA that signed " + what
	}
	if now.After(e.At) {
		verb = "expired"
	}
	return fmt.Sprintf("%s %s on %s", what, verb, e.At.UTC().Format(time.RFC3339))
}

// Next returns advice on what the operator should do about the expiry.
func (e Expiry) Next() string {
	if e.Authority {
		return renewCA
	}
	return FaultExpired.Next()
}

// holder returns the words for n in a message, such as "node 3" or "a client".
func (n Name) holder() string {
	if n.Role == RoleNode {
		return fmt.Sprintf("node %d", n.Node)
	}
	return "a client"
}

// chainError converts err, the error of package x509 for a chain of certificates that did not
// verify, to an Error. path is the file that the chain came from, or "". Where the standard advice
// of the Error's Fault would mislead, it is replaced.
//
// Package x509 gives the reason Expired both for a certificate that has expired and for one that is
// not valid yet, and for a CA as well as for the holder's certificate. chainError tells these
// cases apart.
func chainError(err error, path string) *Error {
	e := &Error{Fault: FaultUnknownCA, Path: path, Cause: err}
	switch invalid, ok := errors.AsType[x509.CertificateInvalidError](err); {
	case ok && invalid.Reason == x509.IncompatibleUsage:
		e.Fault = FaultWrongRole
	case ok && invalid.Reason == x509.Expired:
		e.Fault = FaultExpired
		if invalid.Cert.IsCA {
			e.Detail, e.advice = "the certificate of the signing CA", renewCA
		}
		if time.Now().Before(invalid.Cert.NotBefore) {
			e.Fault, e.advice = FaultNotYetValid, ""
		}
	}
	return e
}

// remoteChainError is like chainError, for a chain that the other side of a connection has
// presented. The error names the certificate's holder, so that nobody renews the wrong certificate.
// That name is unverified, so only its role and its node id are printed.
func remoteChainError(err error, chain []*x509.Certificate) *Error {
	e := chainError(err, "")
	if len(chain) == 0 || e.Detail != "" {
		return e
	}
	who := "the other side"
	if name, _, err := RightsOf(chain[0]); err == nil {
		who = name.holder()
	}
	e.Detail = "the one shown by " + who
	switch e.Fault {
	case FaultExpired:
		e.advice = "issue a new certificate for " + who + " with `flotilla cert` or at your CA service, copy it there, send SIGHUP there"
	case FaultNotYetValid:
		e.advice = "check the clocks of this machine and of the one that issued the certificate of " + who
	}
	return e
}
