package client

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/util/certlife"
	"flotilla/internal/util/syncutil"
)

// This file replaces a connection before the client's certificate ends, because the node closes it
// then. A change of the cluster that is under way would be left with an unknown outcome.

// drainInterval is how often a replaced connection is checked for calls that still wait.
const drainInterval = 100 * time.Millisecond

// errReplaced ends a connection whose successor has taken over.
var errReplaced = errors.New("the client reconnected to present a renewed certificate")

// observedTLS returns the configuration for one handshake. If that handshake asks
// GetClientCertificate, the certificate is stored in shown. Any other certificate is fixed, so a
// new connection could not show a renewed one.
func (c *Client) observedTLS(shown **x509.Certificate) *tls.Config {
	conf := c.tls.Clone()
	if get := conf.GetClientCertificate; get != nil {
		conf.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			pair, err := get(request)
			if err == nil && pair != nil && len(pair.Certificate) > 0 {
				*shown, _ = x509.ParseCertificate(pair.Certificate[0]) // The node refuses junk.
			}
			return pair, err
		}
	}
	return conf
}

// scheduleMove arranges that cn, the connection of p, is replaced in time. If the node cannot be
// dialled then, cn stays in use until the next try.
func (c *Client) scheduleMove(p *peer, cn *conn) {
	if cn.shown == nil {
		return
	}
	c.spawn(func() {
		for {
			at, ok := certlife.Of(cn.shown).Move(time.Now())
			if !ok || syncutil.Sleep(cn.qc.Context(), time.Until(at)) != nil {
				return
			}
			if next, err := c.establish(p.addr); err == nil {
				c.move(p, cn, next)
				return
			}
		}
	})
}

// move makes next the connection of p in place of old, and closes old once its calls have ended.
func (c *Client) move(p *peer, old, next *conn) {
	p.mu.Lock()
	// Close ends c.ctx before it looks for the connections. So it either finds next, or is seen.
	isCurrent := p.live() == old && c.ctx.Err() == nil
	if isCurrent {
		p.mu.conn = next
	}
	p.mu.Unlock()
	if !isCurrent {
		next.fail(errReplaced)
		return
	}
	c.scheduleMove(p, next)

	// A node answers each call within MaxTimeout. After twice that, the connection has stalled.
	deadline := time.Now().Add(2 * protocol.MaxTimeout)
	for !old.refuseCallsIfIdle() && time.Now().Before(deadline) {
		if syncutil.Sleep(c.ctx, drainInterval) != nil {
			old.fail(ErrClosed)
			return
		}
	}
	old.fail(errReplaced)
}

// refuseCallsIfIdle reports whether no call waits on c. If so, c accepts none from now on.
func (c *conn) refuseCallsIfIdle() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.isReplaced = len(c.mu.calls) == 0
	return c.mu.isReplaced
}
