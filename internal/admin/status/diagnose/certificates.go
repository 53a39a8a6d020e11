package diagnose

import (
	"cmp"
	"crypto/x509"
	"slices"
	"sync"
	"time"

	"flotilla/internal/util/certlife"
)

// OverdueMetric is the name of the gauge of overdue certificates, and OverdueHelp its description.
const (
	OverdueMetric = "flotilla_client_certificates_ending"
	OverdueHelp   = "Client certificates in use at any port that are in the last quarter of their lifetime and expire within 30 days."
)

// Use records that one connection has presented a verified client certificate. Name is the
// certificate's name, and Serial its serial number. Host is the address from which the client
// connects.
type Use struct {
	Keyspace, Name, Serial, Host string
	// Issued is when the certificate became valid. Ends is when it or one of its issuers expires,
	// whichever is first.
	Issued, Ends time.Time
	// Connected is when the connection was opened.
	Connected time.Time
	// CannotMove says that a long call keeps the connection open although it was sent away.
	CannotMove bool
	// Leaf is the certificate itself, which may be revoked later.
	Leaf *x509.Certificate
}

// NewUse describes a connection with the certificate leaf, which is accepted until ends.
func NewUse(leaf *x509.Certificate, ends time.Time, host string, connected time.Time) Use {
	return Use{
		Name:      cmp.Or(leaf.Subject.CommonName, leaf.Subject.String()),
		Serial:    leaf.SerialNumber.Text(16),
		Host:      host,
		Issued:    certlife.Of(leaf).Begins,
		Ends:      ends,
		Connected: connected,
		Leaf:      leaf,
	}
}

// OfCA returns the use of ca, on which the certificate of u depends. The client needs that CA for
// as long as it is connected, so the age of the connection does not count.
func (u *Use) OfCA(ca *x509.Certificate) Use {
	use := NewUse(ca, ca.NotAfter, u.Host, time.Now())
	use.Name = "the CA " + use.Name
	use.Keyspace, use.Leaf = u.Keyspace, u.Leaf
	return use
}

// expiresSoon reports whether ends is less than expiryHorizon (30 days) away. Only a certificate
// that expires so soon is listed.
func expiresSoon(ends time.Time) bool { return time.Until(ends) < expiryHorizon }

func (u *Use) life() certlife.Life { return certlife.Life{Begins: u.Issued, Ends: u.Ends} }

// overdue reports whether the client should have renewed its certificate by now, and has not. A
// connection from before the recheck does not show that. Its client was sent away, and shows its
// present certificate on the next connection. If it cannot move, its call fails when the
// certificate ends, and it may never show another one.
func (u *Use) overdue() bool {
	life := u.life()
	isTelling := u.CannotMove || !u.Connected.Before(life.Recheck())
	return isTelling && time.Now().After(life.Warning())
}

func (u *Use) certificate(connections int64, overdue bool) Certificate {
	return Certificate{
		Keyspace:    u.Keyspace,
		Name:        u.Name,
		Serial:      u.Serial,
		Host:        u.Host,
		EndsUnixMS:  u.Ends.UnixMilli(),
		Connections: connections,
		Overdue:     overdue,
	}
}

// makePrintable shortens and escapes the texts that the client has chosen.
func (u *Use) makePrintable() { u.Name, u.Serial = printable(u.Name), printable(u.Serial) }

// Certificates finds the client certificates in use that expire soon, so that an operator can be
// alerted. The zero value is ready, and safe for concurrent use.
//
// The caller knows the open connections, and passes them to Expiring. But a client may connect anew
// for each request, and have no connection open at that moment. So this type remembers the
// certificates of closed connections for a while (Closed).
//
// A remembered certificate counts as renewed once its host has connected with a later certificate
// of the same name. It is not listed after that. But if the old certificate is presented again, two
// clients must share the host and the name, and only one has renewed. The old certificate then
// counts as shared, and is listed again.
type Certificates struct {
	mu sync.Mutex
	// closed has the remembered certificates by keyspace. count is their total number.
	closed map[string][]*closedUse
	count  int
}

// closedUse is a remembered certificate. lastSeen is when a connection with it was last closed or
// refused.
type closedUse struct {
	Use
	lastSeen time.Time
	// wasOverdue says that the certificate was used while it was overdue. One that was last used
	// before that raises no warning, because its client may have renewed it, or have left.
	wasOverdue bool
	// renewedAt is when the host connected with a newer certificate of the same name, or zero.
	// shared says that the old certificate has connected again after that, so that another client
	// must be using it.
	renewedAt time.Time
	shared    bool
}

func (u *closedUse) renewed() bool { return !u.renewedAt.IsZero() }

// Closed records a connection that has ended, or a single request.
func (c *Certificates) Closed(u Use) {
	u.makePrintable()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.recordRenewal(&u)
	if !expiresSoon(u.Ends) {
		return
	}

	c.expire(u.Keyspace)
	for _, old := range c.closed[u.Keyspace] {
		if old.Serial == u.Serial && old.Host == u.Host && old.Ends.Equal(u.Ends) {
			old.lastSeen = time.Now()
			old.wasOverdue = old.wasOverdue || u.overdue()
			if old.renewed() && u.Connected.After(old.renewedAt) {
				old.shared = true
			}
			return
		}
	}
	c.remember(u)
}

// remember adds a certificate to the remembered ones, if there is room. The caller holds c.mu.
func (c *Certificates) remember(u Use) {
	// The number of remembered certificates is limited for the node, and for each keyspace.
	nodeLimit, keyspaceLimit := maxClosed, maxClosedPerKeyspace
	// A certificate that is not overdue is only remembered while less than half of the space is
	// used. Otherwise short-lived certificates, which always expire soon, could crowd out those
	// that need an alert.
	if !u.overdue() {
		nodeLimit, keyspaceLimit = nodeLimit/2, keyspaceLimit/2
	}
	if c.count < nodeLimit && len(c.closed[u.Keyspace]) < keyspaceLimit {
		if c.closed == nil {
			c.closed = map[string][]*closedUse{}
		}
		remembered := &closedUse{Use: u, lastSeen: time.Now(), wasOverdue: u.overdue()}
		c.closed[u.Keyspace] = append(c.closed[u.Keyspace], remembered)
		c.count++
	}
}

// Refused records that a connection was refused. If its certificate is remembered and has expired,
// it stays listed while its client goes on trying. Otherwise the alert would end just when the
// client's outage begins. Refused never adds a certificate, because a refused one has not been
// verified.
func (c *Certificates) Refused(serial, host string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, list := range c.closed {
		for _, old := range list {
			if old.Serial == serial && old.Host == host && time.Until(old.Ends) <= 0 {
				old.lastSeen = time.Now()
				old.wasOverdue = true
				old.shared = old.renewed()
			}
		}
	}
}

// Expiring returns the certificates of open and recently closed connections that expire soon, the
// earliest first.
func (c *Certificates) Expiring(open []Use) (list []Certificate) {
	c.mu.Lock()
	defer c.mu.Unlock()
	latest := latestEnds(open)
	for _, u := range open {
		// A client that shows a later certificate beside this one has renewed it.
		u.CannotMove = u.CannotMove && !latest[u.holder()].After(u.Ends)
		soon := expiresSoon(u.Ends)
		// A certificate that does not expire soon is not listed, but it may be the renewal of a
		// remembered one.
		if soon || c.closed[u.Keyspace] != nil {
			u.makePrintable()
			c.recordRenewal(&u)
		}
		if soon {
			list = append(list, u.certificate(1, u.overdue()))
		}
	}

	for keyspace := range c.closed {
		c.expire(keyspace)
		for _, old := range c.closed[keyspace] {
			if !old.renewed() || old.shared {
				list = append(list, old.certificate(0, old.wasOverdue))
			}
		}
	}
	return mergeCertificates(list)
}

// holder is a client, as far as a node can tell clients apart.
type holder struct{ name, host string }

func (u *Use) holder() holder { return holder{u.Name, u.Host} }

// latestEnds returns when the latest certificate of each holder ends.
func latestEnds(uses []Use) map[holder]time.Time {
	latest := map[holder]time.Time{}
	for _, u := range uses {
		if u.Ends.After(latest[u.holder()]) {
			latest[u.holder()] = u.Ends
		}
	}
	return latest
}

// recordRenewal marks each remembered certificate as renewed if u replaces it: u has the same name
// and host, expires later, and has connected later.
func (c *Certificates) recordRenewal(u *Use) {
	for _, old := range c.closed[u.Keyspace] {
		if !old.renewed() &&
			old.Name == u.Name &&
			old.Host == u.Host &&
			u.Ends.After(old.Ends) &&
			u.Connected.After(old.Connected) {
			old.renewedAt = u.Connected
		}
	}
}

// Forget drops the remembered certificates for which gone returns true.
func (c *Certificates) Forget(gone func(*Use) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for keyspace := range c.closed {
		c.drop(keyspace, func(old *closedUse) bool { return gone(&old.Use) })
	}
}

// expire forgets the keyspace's certificates that have not been seen for a while. A short-lived one
// is forgotten sooner, so that the warning about a client that has left does not outlast the
// certificate many times over.
func (c *Certificates) expire(keyspace string) {
	c.drop(keyspace, func(old *closedUse) bool {
		retention := min(max(old.life().WarningPeriod(), minClosedRetention), closedRetention)
		return time.Since(old.lastSeen) > retention
	})
}

func (c *Certificates) drop(keyspace string, gone func(*closedUse) bool) {
	was := c.closed[keyspace]
	left := slices.DeleteFunc(was, gone)
	c.count -= len(was) - len(left)
	if len(left) == 0 {
		delete(c.closed, keyspace)
	} else {
		c.closed[keyspace] = left
	}
}
