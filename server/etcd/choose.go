package etcd

import (
	"context"
	"errors"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/cluster/catalogsync"
	"flotilla/internal/tenant/certauth"
	"flotilla/mvcc/mvccwire"
	"flotilla/quictransport/pki"
)

// This file decides the keyspace and the identity of every call. docs/reference/access.md has the
// rules as tables. What the caller may then do is for the keyspace to say, where it applies or
// answers the request.
//
// An anonymous caller has no certificate and is not on a plain loopback port. Such callers get the
// same refusal whether a keyspace is missing or closed to them.

// unverifiedLogin stands for a caller whose token is not flotilla's, has ended or has no proof. As
// in etcd, the keyspace ignores such a token while Auth is off. While Auth is on, it tells the
// client to log in again.
var unverifiedLogin = mvccwire.Caller{Login: 1}

// choose returns the keyspace of a call other than a login, and sets c.caller.
func (c *call) choose() (*keyspace, error) {
	presented := c.conn.readToken(c.token)
	t, isToken := presented.token, presented.ours
	k, err := c.keyspaceFor(t.keyspace)
	if err != nil && isMismatch(err) {
		c.refusalCause = err
	}

	switch {
	case isMismatch(err) && (isToken || c.conn.isAnonymous()), isToken && err == nil && t.clusterID != k.clusterID:
		return nil, c.loginNeeded()
	case err != nil:
		return nil, err
	}

	c.requestedKeyspace = k.name
	verified := false
	if t.proof != "" {
		verified, err = c.checkToken(k, t, presented.digest)
		if err != nil {
			return nil, err
		}
	}

	switch {
	case verified:
		c.conn.recordLogin(k.id)
		c.caller = &mvccwire.Caller{User: t.user, Login: t.login, NeedsAuth: c.needsAuth(k)}
	case !c.admittedTo(k):
		// not left to the keyspace, whose replicas of version 0.2 would not refuse
		if c.token == "" { // a client with a token logs in again, and that shows why it fails
			c.refusalCause = errNotOpen
		}
		return nil, c.loginNeeded()
	case c.token != "":
		c.caller = &unverifiedLogin
	case c.conn.credential.kind == ownCertificate && c.conn.rights.Scope != pki.ScopeProxy:
		c.caller = nil
	default:
		c.caller = &mvccwire.Caller{User: c.conn.credential.commonName}
	}

	if err := c.enter(k); err != nil {
		return nil, err
	}
	return k, nil
}

// loginNeeded returns the error after which a client with a password logs in.
func (c *call) loginNeeded() error {
	if c.token != "" {
		return rpctypes.ErrGRPCInvalidAuthToken
	}
	return rpctypes.ErrGRPCUserEmpty
}

// asksForLogin reports whether err is one of loginNeeded.
func asksForLogin(err error) bool {
	return errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken) || errors.Is(err, rpctypes.ErrGRPCUserEmpty)
}

func (c *conn) isAnonymous() bool { return c.credential.kind == noCertificate }

// loginTarget is where a login leads.
type loginTarget struct {
	keyspace *keyspace
	// shortName is the name without @KEYSPACE, if it ends in that of this keyspace. The whole name
	// may be that of a user too.
	shortName string
	// namesOtherKeyspace says that the name ends in @KEYSPACE for another keyspace than the
	// certificate's or the host's. So it can only be a user's.
	namesOtherKeyspace bool
}

// chooseForLogin returns where a login with this name leads. An anonymous caller who names a wrong
// keyspace is led to c.keyspace, which stands for none, and there fails like a wrong password.
func (c *call) chooseForLogin(name string) (to loginTarget, err error) {
	var named string
	if at := strings.LastIndexByte(name, '@'); at > 0 && catalog.CheckKeyspaceName(name[at+1:]) == nil {
		to.shortName, named = name[:at], name[at+1:]
	}

	to.keyspace, err = c.keyspaceFor(named)
	if named != "" && (errors.Is(err, errTwoKeyspaces) || errors.Is(err, errNotTrusted)) {
		to.keyspace, err = c.keyspaceFor("")
		to.shortName, to.namesOtherKeyspace = "", c.hostKeyspace == "" ||
			certauth.IsKeyspaceName(c.server.host.View(), named)
	}
	if isMismatch(err) {
		c.refusalCause = err
		if status.Code(err) == codes.NotFound &&
			named != "" &&
			c.hostKeyspace == "" &&
			!certauth.IsKeyspaceName(c.server.host.View(), named) {
			c.refusalCause = errLoginMismatch
		}
	}
	if c.conn.isAnonymous() && isMismatch(err) {
		to.keyspace, err = c.keyspace, nil
	}
	return to, err
}

// isMismatch reports whether an error of keyspaceFor says that the caller has no such keyspace.
func isMismatch(err error) bool {
	return status.Code(err) == codes.NotFound ||
		errors.Is(err, errTwoKeyspaces) ||
		errors.Is(err, errNotTrusted) ||
		errors.Is(err, errNoBoundKeyspace)
}

// keyspaceFor gathers the facts for selectKeyspace, and opens the keyspace that it selects. login
// comes from a token or a login, and may be empty.
func (c *call) keyspaceFor(login string) (_ *keyspace, err error) {
	conn := c.conn
	s := selectors{
		rights:        conn.rights,
		hostCertified: conn.certifiedFor != "" || c.pathKeyspace != "",
		login:         login,
		foreign:       conn.credential.kind == foreignCertificate,
	}
	if s.rights.Keyspace != "" {
		if c.pathKeyspace != "" && c.pathKeyspace != s.rights.Keyspace {
			return nil, errOtherPath
		}
		c.recordWrongHost()
	} else if s.rights.Scope != pki.ScopeMetrics {
		// a call that is refused anyway must not cause a lookup in group 0
		s.host, err = c.namedByHost()
		if err == nil && s.foreign && s.host != "" && login == "" {
			err = c.confirmHost(s.host)
		}
		if err != nil {
			return nil, err
		}
	}

	view := c.server.host.View()
	if s.foreign {
		v := conn.trustResultAt(view)
		s.trustedBy = v.groups
		s.boundKeyspace = v.boundKeyspace
		s.isBound = v.isBound
	}

	chosen, err := selectKeyspace(view, s)
	c.hostKeyspace = chosen.host
	switch {
	case err != nil:
		return nil, err
	case s.foreign:
		return c.cachedKeyspace(chosen.name, chosen.id)
	case conn.lostIssuer(view):
		return nil, errNotTrusted
	case conn.credential.issuer.CA != "":
		// the keyspace that has the issuer, and no later one of its name
		id, _ := view.Keyspace(chosen.name)
		return c.cachedKeyspace(chosen.name, id)
	}
	return c.find(chosen.name)
}

// admittedTo reports whether the caller may use k without a password while its Auth is off. k has
// come from keyspaceFor.
func (c *call) admittedTo(k *keyspace) bool {
	return !c.conn.isAnonymous() || c.conn.admitIfOpen(k.id, c.ctx.Done())
}

// cachedKeyspace is Server.keyspaceOf, without its lock if the connection has used the
// keyspace last.
func (c *call) cachedKeyspace(name string, id flotilla.GroupID) (*keyspace, error) {
	if last := c.conn.lastKeyspace.Load(); last != nil && last.id == id && last.name == name {
		return last, nil
	}
	k, err := c.server.keyspaceOf(name, id)
	c.conn.lastKeyspace.Store(k)
	return k, err
}

// find returns the keyspace of this name, even if another node has only just created it.
func (c *call) find(name string) (*keyspace, error) { return c.lookUp(name, c.acceptsStaleNames()) }

// acceptsStaleNames reports whether the call can do without group 0 to learn that a keyspace is
// missing. A tenant is told to try again, since its keyspace may be new. But a health check must go
// on to the node, and an anonymous caller must not learn which names exist.
func (c *call) acceptsStaleNames() bool { return c.isDiagnostic || c.conn.isAnonymous() }

// lookUp is find. With bestEffort, the newest catalog in reach decides while group 0 has no leader.
func (c *call) lookUp(name string, bestEffort bool) (*keyspace, error) {
	s := c.server
	if id, found := s.host.View().Keyspace(name); found {
		return c.cachedKeyspace(name, id)
	}
	if catalog.CheckKeyspaceName(name) != nil {
		return nil, noSuchKeyspace(name)
	}

	lookups := &s.noKeyspace(c.conn.rights).lookups
	if !lookups.take(1) {
		return nil, statusOf(&flotilla.Error{Code: flotilla.CodeOverloaded})
	}
	defer lookups.add(-1)
	if c.keyspace == nil { // a login has read its message already
		if err := c.window.open(c.conn.account.Load()); err != nil {
			return nil, statusOf(err)
		}
	}

	g, err := retry(c, s.cfg.requestTimeout(), func(ctx context.Context) (*flotilla.Group, error) {
		if bestEffort {
			ctx = catalogsync.BestEffort(ctx)
		}
		return s.host.Keyspace(ctx, name)
	})
	switch {
	case errors.Is(err, flotilla.ErrNoKeyspace):
		return nil, noSuchKeyspace(name)
	case err != nil:
		return nil, statusOf(err)
	}
	return s.keyspaceOf(name, g.ID())
}
