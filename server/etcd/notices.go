package etcd

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/phrase"
)

// Some calls show that a client's access is set up wrongly, and the client cannot be told. This
// file tells the operator instead, in the log and as a finding. A notice is this node's record of
// such a finding. There are three kinds:
//
//   - PasswordsLockedOut: clients with only a password cannot get into a keyspace.
//   - UnsafeForProxy: a proxy seems to use a certificate that gives its callers rights without
//     a login.
//   - EtcdMemberList: the member list leaves a client with one node.
//
// "Auth" is etcd's authentication with users and passwords, which each keyspace turns on or off. A
// keyspace is "open" if it admits callers that have no certificate.

const (
	// noticeTTL is how long a finding stays after the last call that caused it.
	noticeTTL = time.Hour
	// maxNotices is the largest number of notices of one kind at a node. At most
	// maxNoticesPerKeyspace of those may concern the same keyspace.
	maxNotices, maxNoticesPerKeyspace = 16, 2
)

// notice identifies one finding.
type notice struct {
	kind     *findings.Kind
	keyspace string
	// detail is the certificate's serial for findings.UnsafeForProxy, and the dialled host for
	// findings.EtcdMemberList.
	detail string
}

// recentNotice is a notice with the time of the last call that caused it.
type recentNotice struct {
	notice
	last time.Time
}

// notices holds this node's recent notices. The zero value is ready to use, and safe for
// concurrent use.
type notices struct {
	mu   sync.Mutex
	list []recentNotice
}

// recordLockout is called for each login to k. It records a notice if a client with only a password
// cannot get in. That is so if k has users but Auth is off, so that no login works, and the caller
// has no certificate although k is not open (needsAuth). The client only gets the error for a wrong
// password, because an anonymous caller must not learn that the keyspace exists.
func (c *call) recordLockout(k *keyspace, state authState) {
	n := (notice{kind: findings.PasswordsLockedOut, keyspace: k.name})
	if !state.Enabled && state.HasUsers && c.needsAuth(k) {
		c.server.recordNotice(n)
	} else if state.Enabled || c.conn.isAnonymous() {
		// Auth is on, or k is open or has no users. So clients with a password are not locked out.
		c.server.notices.forget(n)
	}
}

// warnOfLockout logs a warning if turning Auth off is about to lock out the clients that have only
// a password. That is so if this node admits clients without a certificate, and the keyspace is
// not open.
func (c *call) warnOfLockout() {
	s, k := c.server, c.keyspace
	if (s.cfg.Passwords || s.cfg.UnsafePlain) && !s.host.View().IsOpen(k.id) {
		s.cfg.Logger.Warn("auth disable locks out the clients that have only a password",
			"keyspace", k.name, "next", lockoutAdvice(k.name))
	}
}

func lockoutAdvice(keyspace string) string {
	return fmt.Sprintf("run `etcdctl auth enable` with a certificate of `flotilla cert client --keyspace %s`, "+
		"or let anyone in with `flotilla keyspace open %[1]s`", keyspace)
}

// recordUnsafeProxy is called for a successful login. It records a notice if the connection's
// certificate has rights to k, and is of a kind that etcd grpc-proxy accepts. The holder of such a
// certificate needs no login, so the login probably comes from a client behind a proxy. The proxy's
// callers who do not log in then get all the certificate's rights.
func (c *call) recordUnsafeProxy(k *keyspace) {
	conn := c.conn
	// An ownCertificate is one from the cluster's CA or from a keyspace's issuer. grpc-proxy
	// accepts only a certificate without a common name.
	if conn.credential.kind == ownCertificate && conn.leaf.Subject.CommonName == "" && conn.rights.MayRead(k.name) {
		c.server.recordNotice(notice{findings.UnsafeForProxy, k.name, conn.leaf.SerialNumber.Text(16)})
	}
}

// recordNotice adds n to the findings, and logs it if it is new.
func (s *Server) recordNotice(n notice) {
	if s.notices.add(n) {
		f := n.finding(s.host.NodeID())
		s.cfg.Logger.Warn(f.Text, "next", f.Next)
	}
}

// add records n, or updates its time if it is recorded already. It reports whether n was newly
// recorded. A notice that would exceed maxNotices or maxNoticesPerKeyspace is dropped.
func (m *notices) add(n notice) (isNew bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.expire()
	ofKind, ofKeyspace := 0, 0
	for i, old := range m.list {
		if old.notice == n {
			m.list[i].last = time.Now()
			return false
		}
		if old.kind != n.kind {
			continue
		}
		ofKind++
		if old.keyspace == n.keyspace {
			ofKeyspace++
		}
	}

	isNew = ofKind < maxNotices && ofKeyspace < maxNoticesPerKeyspace
	if isNew {
		m.list = append(m.list, recentNotice{n, time.Now()})
	}
	return isNew
}

func (m *notices) forget(n notice) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.list = slices.DeleteFunc(m.list, func(old recentNotice) bool { return old.notice == n })
}

// expire drops the old entries. The caller holds m.mu.
func (m *notices) expire() {
	m.list = slices.DeleteFunc(m.list, func(n recentNotice) bool {
		return time.Since(n.last) > noticeTTL
	})
}

func (m *notices) findings(node flotilla.NodeID) (found []protocol.Finding) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.expire()
	for _, n := range m.list {
		found = append(found, n.finding(node))
	}
	return found
}

func (n notice) finding(node flotilla.NodeID) protocol.Finding {
	var text phrase.Phrase
	var next phrase.Step
	switch n.kind {
	case findings.PasswordsLockedOut:
		text = phrase.Of("node %d has refused a client with only a password, because keyspace %s had Auth off and was not open",
			node, n.keyspace)
		next = phrase.Next("enable_auth_or_open", lockoutAdvice(n.keyspace), n.keyspace)
	case findings.UnsafeForProxy:
		text = phrase.Of(
			"users of keyspace %s log in at node %d over the certificate of serial %s: if it is a proxy's, "+
				"callers who do not log in have all its rights",
			n.keyspace,
			node,
			n.detail,
		)
		useProxy := phrase.Next("use_proxy_certificate",
			"give a proxy a certificate of `flotilla cert client --role proxy --keyspace {keyspace}` and revoke this one; "+
				"for any other client, renew it",
		)
		next = useProxy.For(n.keyspace)
	case findings.EtcdMemberList:
		text = phrase.Of(
			"the member list of keyspace %s gives %s for every member, because node %d knows no other host that works for that client: "+
				"if it leads to one node, a client that syncs its endpoints depends on that node",
			n.keyspace,
			n.detail,
			node,
		)
		next = phrase.Next("advertise_names",
			"give each node the name by which such clients dial it as --etcd-advertise, or turn the client's sync off")
	}
	return emit.OnNode(node, n.kind, text, next)
}
