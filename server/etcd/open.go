package etcd

import (
	"slices"

	"flotilla"
)

// openUse records how an anonymous connection, which is one without a client certificate, has used
// an open keyspace.
//
// An open keyspace admits anonymous callers without a login. If the operator closes the keyspace,
// the clients that rely on it being open must lose their access, even in the middle of a long call
// such as a watch. So disconnectIfNoLongerOpen closes their connections. It spares a connection
// that has logged in to the keyspace with a password, unless a call that the connection made
// without a login is still running.
//
// A connection has one openUse for each open keyspace that it has used. conn.mu guards it.
type openUse struct {
	keyspace flotilla.GroupID
	loggedIn bool
	// calls has the Done channels of the calls that were let in only because the keyspace is open.
	// Some may have ended.
	calls []<-chan struct{}
}

// forgetEnded drops the calls that have ended.
func (u *openUse) forgetEnded() {
	u.calls = slices.DeleteFunc(u.calls, func(done <-chan struct{}) bool {
		select {
		case <-done:
			return true
		default:
			return false
		}
	})
}

// useOf returns the record for a keyspace, or nil. The caller holds c.mu.
func (c *conn) useOf(id flotilla.GroupID) *openUse {
	if i := slices.IndexFunc(c.openUses, func(u *openUse) bool { return u.keyspace == id }); i >= 0 {
		return c.openUses[i]
	}
	return nil
}

// admitIfOpen reports whether a keyspace is open to callers without a certificate. If so, it
// records that a call relies on that. done is the call's Done channel.
func (c *conn) admitIfOpen(id flotilla.GroupID, done <-chan struct{}) bool {
	// Take the lock before reading the catalog (view). If the keyspace is closed after that read,
	// disconnectIfNoLongerOpen waits for the lock, and then finds this call.
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.listener.view().IsOpen(id) {
		return false
	}

	u := c.useOf(id)
	if u == nil {
		u = &openUse{keyspace: id}
		c.openUses = append(c.openUses, u)
	}
	// Clean up only when the slice would have to grow, so that most calls skip the scan.
	if len(u.calls) == cap(u.calls) {
		u.forgetEnded()
	}
	if !slices.Contains(u.calls, done) {
		u.calls = append(u.calls, done)
	}
	return true
}

// recordLogin records that an anonymous connection has presented the token of a login to the
// keyspace.
func (c *conn) recordLogin(id flotilla.GroupID) {
	if !c.isAnonymous() {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if u := c.useOf(id); u != nil {
		u.loggedIn = true
	} else if c.listener.view().IsOpen(id) {
		c.openUses = append(c.openUses, &openUse{keyspace: id, loggedIn: true})
	}
}

// disconnectIfNoLongerOpen closes the connection if it relies on a keyspace that has been closed. A
// connection that has logged in relies on it only while a call that came in without a login still
// runs.
func (c *conn) disconnectIfNoLongerOpen() {
	c.mu.Lock()
	defer c.mu.Unlock()
	view := c.listener.view()
	for _, u := range c.openUses {
		if isDeleted(view, u.keyspace) || view.IsOpen(u.keyspace) {
			continue
		}
		u.forgetEnded()
		if !u.loggedIn || len(u.calls) > 0 {
			c.disconnect()
		}
	}
}

// needsAuth reports whether a password is the caller's only way into k: it has no certificate, and
// k is not open. If k has etcd's authentication (Auth) off, it checks no passwords, and such a
// caller may do nothing there.
func (c *call) needsAuth(k *keyspace) bool {
	return c.conn.isAnonymous() && !c.server.host.View().IsOpen(k.id)
}
