package diagnose

import (
	"slices"
	"sync"
	"time"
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
}

// expiresSoon reports whether ends is less than expiryHorizon (30 days) away. Only a certificate
// that expires so soon is listed.
func expiresSoon(ends time.Time) bool { return time.Until(ends) < expiryHorizon }

// WarningBegins returns the time from which the certificate is overdue for renewal. That is the
// start of the last quarter of its lifetime, but at most expiryHorizon before it expires. Automatic
// renewal usually comes after two thirds of the lifetime, so a certificate that is renewed in time
// is never overdue.
func (u *Use) WarningBegins() time.Time {
	return u.Ends.Add(-min(u.Ends.Sub(u.Issued)/4, expiryHorizon))
}

func (u *Use) overdue() bool { return time.Now().After(u.WarningBegins()) }

func (u *Use) certificate(connections int64) Certificate {
	return Certificate{
		Keyspace:    u.Keyspace,
		Name:        u.Name,
		Serial:      u.Serial,
		Host:        u.Host,
		EndsUnixMS:  u.Ends.UnixMilli(),
		Connections: connections,
		Overdue:     u.overdue(),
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
	// renewedAt is when the host connected with a newer certificate of the same name, or zero.
	// shared says that the old certificate has connected again after that, so that another client
	// must be using it.
	renewedAt time.Time
	shared    bool
}

func (u *closedUse) renewed() bool { return !u.renewedAt.IsZero() }

// Closed records a connection that has ended.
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
		c.closed[u.Keyspace] = append(c.closed[u.Keyspace], &closedUse{Use: u, lastSeen: time.Now()})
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
	for _, u := range open {
		soon := expiresSoon(u.Ends)
		// A certificate that does not expire soon is not listed, but it may be the renewal of a
		// remembered one.
		if soon || c.closed[u.Keyspace] != nil {
			u.makePrintable()
			c.recordRenewal(&u)
		}
		if soon {
			list = append(list, u.certificate(1))
		}
	}

	for keyspace := range c.closed {
		c.expire(keyspace)
		for _, old := range c.closed[keyspace] {
			if !old.renewed() || old.shared {
				list = append(list, old.certificate(0))
			}
		}
	}
	return mergeCertificates(list)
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

// expire forgets the keyspace's certificates that have not been seen for closedRetention.
func (c *Certificates) expire(keyspace string) {
	was := c.closed[keyspace]
	left := slices.DeleteFunc(was, func(old *closedUse) bool {
		return time.Since(old.lastSeen) > closedRetention
	})
	c.count -= len(was) - len(left)
	if len(left) == 0 {
		delete(c.closed, keyspace)
	} else {
		c.closed[keyspace] = left
	}
}
