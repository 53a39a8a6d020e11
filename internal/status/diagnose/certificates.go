package diagnose

import (
	"slices"
	"sync"
	"time"
)

// Use is the use of a verified client certificate by one connection.
type Use struct {
	Keyspace, Name, Serial, Host string
	// Ends is when the certificate or an issuer expires, whichever is first.
	Issued, Ends time.Time
	// Connected is when the connection was opened.
	Connected time.Time
}

// expiresSoon reports whether a certificate with this end is listed.
func expiresSoon(ends time.Time) bool { return time.Until(ends) < expiryHorizon }

// WarningBegins returns when u is both listed and in the last quarter of its lifetime. Automatic
// renewal usually comes after two thirds, so a short-lived certificate that is renewed in time is
// never overdue.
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

func (u *Use) makePrintable() { u.Name, u.Serial = printable(u.Name), printable(u.Serial) }

// Certificates finds the client certificates in use that expire soon. The zero value is ready, and
// safe for concurrent use.
//
// The caller knows the open connections. But a client may connect for each request, so this type
// remembers the certificates of closed ones for a while. Such a certificate counts as renewed once
// its host has connected with a later one of the same name. If it is shown again after that, two
// clients share the host and the name, and it stays listed.
type Certificates struct {
	mu sync.Mutex
	// closed is by keyspace. count is the length of all its lists.
	closed map[string][]*closedUse
	count  int
}

type closedUse struct {
	Use
	lastSeen time.Time
	// renewed is when a successor connected, or zero. shared says that this certificate has
	// connected since.
	renewed time.Time
	shared  bool
}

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
			old.lastSeen, old.shared = time.Now(), old.shared || !old.renewed.IsZero() && u.Connected.After(old.renewed)
			return
		}
	}

	ofNode, ofOne := maxClosed, maxClosedOfOne
	// healthy short-lived certificates must leave space for those that need an alert
	if !u.overdue() {
		ofNode, ofOne = ofNode/2, ofOne/2
	}
	if c.count < ofNode && len(c.closed[u.Keyspace]) < ofOne {
		if c.closed == nil {
			c.closed = map[string][]*closedUse{}
		}
		c.closed[u.Keyspace] = append(c.closed[u.Keyspace], &closedUse{Use: u, lastSeen: time.Now()})
		c.count++
	}
}

// Refused keeps a certificate listed while its client goes on trying after the expiry. Otherwise
// the alert would end when the outage begins. It adds nothing, because a refused certificate has
// not been verified.
func (c *Certificates) Refused(serial, host string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, list := range c.closed {
		for _, old := range list {
			if old.Serial == serial && old.Host == host && time.Until(old.Ends) <= 0 {
				old.lastSeen, old.shared = time.Now(), !old.renewed.IsZero()
			}
		}
	}
}

// Expiring returns those of the open and the recently closed connections that expire soon, the
// earliest first.
func (c *Certificates) Expiring(open []Use) (list []Certificate) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, u := range open {
		soon := expiresSoon(u.Ends)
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
			if old.renewed.IsZero() || old.shared {
				list = append(list, old.certificate(0))
			}
		}
	}
	return mergeCertificates(list)
}

func (c *Certificates) recordRenewal(u *Use) {
	for _, old := range c.closed[u.Keyspace] {
		if old.renewed.IsZero() &&
			old.Name == u.Name &&
			old.Host == u.Host &&
			u.Ends.After(old.Ends) &&
			u.Connected.After(old.Connected) {
			old.renewed = u.Connected
		}
	}
}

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
