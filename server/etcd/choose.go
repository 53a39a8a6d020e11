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
// rules as tables. The keyspace itself checks what the caller may do, when it applies or answers
// the request.
//
// Three things can name a keyspace: the client's certificate, the host name that it has dialled,
// and its login (USER@KEYSPACE) or the token from that login. selectKeyspace combines them.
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
	// isToken says that the client's token has flotilla's format. t.proof is its signature, which
	// is not verified yet.
	t, isToken := presented.token, presented.ours

	// Find the keyspace. A token for a wrong or replaced keyspace calls for a new login.
	k, err := c.keyspaceFor(t.keyspace)
	if err != nil && isMismatch(err) {
		c.refusalCause = err
	}

	switch {
	// Ask for a login in two cases. The keyspace is wrong, and the caller has a token or is
	// anonymous. Or the token is for an earlier keyspace of this name, which had another
	// cluster id.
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

	// Decide who the caller is.
	switch {
	case verified:
		c.conn.recordLogin(k.id)
		c.caller = &mvccwire.Caller{User: t.user, Login: t.login, NeedsAuth: c.needsAuth(k)}
	case !c.admittedTo(k):
		// Refuse here instead of leaving it to the keyspace, whose replicas of version 0.2 would
		// not refuse. Record the cause only for a client without a token. One with a token logs in
		// again, and that failure is logged.
		if c.token == "" {
			c.refusalCause = errNotOpen
		}
		return nil, c.loginNeeded()
	case c.token != "":
		c.caller = &unverifiedLogin
	case c.conn.credential.kind == ownCertificate && c.conn.rights.Scope != pki.ScopeProxy:
		// A certificate of the cluster makes its holder the keyspace's owner, whose rights are not
		// checked. A proxy's certificate does not.
		c.caller = nil
	default:
		// As in etcd, the common name of a certificate is the user. It is empty without a foreign
		// certificate.
		c.caller = &mvccwire.Caller{User: c.conn.credential.commonName}
	}

	if err := c.enter(k); err != nil {
		return nil, err
	}
	return k, nil
}

// loginNeeded returns the error that makes a client with a password log in.
func (c *call) loginNeeded() error {
	if c.token != "" {
		return rpctypes.ErrGRPCInvalidAuthToken
	}
	return rpctypes.ErrGRPCUserEmpty
}

// asksForLogin reports whether err is an error that loginNeeded returns.
func asksForLogin(err error) bool {
	return errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken) || errors.Is(err, rpctypes.ErrGRPCUserEmpty)
}

func (c *conn) isAnonymous() bool { return c.credential.kind == noCertificate }

// loginTarget is the keyspace of a login, and how its name is to be read.
type loginTarget struct {
	keyspace *keyspace
	// shortName is the login name without its suffix @KEYSPACE, if the suffix names this keyspace.
	// The whole name may be a user's name too.
	shortName string
	// namesOtherKeyspace says that the suffix names another keyspace than the certificate or the
	// host does. So the whole name can only be a user's name.
	namesOtherKeyspace bool
}

// chooseForLogin returns the keyspace for a login with this name. An anonymous caller who names a
// wrong keyspace gets c.keyspace, the placeholder for no keyspace. The login then fails as with a
// wrong password.
func (c *call) chooseForLogin(name string) (to loginTarget, err error) {
	var named string
	if at := strings.LastIndexByte(name, '@'); at > 0 && catalog.CheckKeyspaceName(name[at+1:]) == nil {
		to.shortName, named = name[:at], name[at+1:]
	}

	to.keyspace, err = c.keyspaceFor(named)
	// The suffix conflicts with the certificate or the host. Try the whole name as a user's name,
	// in the keyspace that those select.
	if named != "" && (errors.Is(err, errTwoKeyspaces) || errors.Is(err, errNotTrusted)) {
		to.keyspace, err = c.keyspaceFor("")
		to.shortName = ""
		to.namesOtherKeyspace = c.hostKeyspace == "" ||
			certauth.IsKeyspaceName(c.server.host.View(), named)
	}
	if isMismatch(err) {
		c.refusalCause = err
		// If the suffix was never the name of a keyspace, it may be anything that the client has
		// typed. Log a cause that does not quote it.
		loginNamesMissing := status.Code(err) == codes.NotFound && named != "" && c.hostKeyspace == ""
		if loginNamesMissing && !certauth.IsKeyspaceName(c.server.host.View(), named) {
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

// keyspaceFor gathers the facts for selectKeyspace, and returns the keyspace that it selects. login
// is the keyspace that a token or a login names, and may be empty.
func (c *call) keyspaceFor(login string) (_ *keyspace, err error) {
	conn := c.conn
	facts := selectors{
		rights:        conn.rights,
		hostCertified: conn.certifiedFor != "" || c.pathKeyspace != "",
		login:         login,
		foreign:       conn.credential.kind == foreignCertificate,
	}
	// A certificate for one keyspace decides alone, and a host name that suggests another is only
	// reported. For other callers, find out which keyspace the host name selects.
	if facts.rights.Keyspace != "" {
		if c.pathKeyspace != "" && c.pathKeyspace != facts.rights.Keyspace {
			return nil, errOtherPath
		}
		c.recordWrongHost()
	} else if facts.rights.Scope != pki.ScopeMetrics {
		// A metrics certificate is refused anyway, so it must not cause a lookup in group 0.
		facts.host, err = c.namedByHost()
		if err == nil && facts.foreign && facts.host != "" && login == "" {
			err = c.confirmHost(facts.host)
		}
		if err != nil {
			return nil, err
		}
	}

	view := c.server.host.View()
	if facts.foreign {
		trusted := conn.trustResultAt(view)
		facts.trustedBy = trusted.groups
		facts.boundKeyspace = trusted.boundKeyspace
		facts.isBound = trusted.isBound
	}

	chosen, err := selectKeyspace(view, facts)
	c.hostKeyspace = chosen.host
	switch {
	case err != nil:
		return nil, err
	case facts.foreign:
		return c.cachedKeyspace(chosen.name, chosen.id)
	case conn.lostIssuer(view):
		// The certificate is from another cluster, which the keyspace has stopped accepting as
		// an issuer.
		return nil, errNotTrusted
	case conn.credential.issuer.CA != "":
		// Use the very keyspace that accepts the issuer, not a later one of the same name.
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

// acceptsStaleNames reports whether the call may conclude that a keyspace is missing while group 0
// has no leader. A tenant is told to try again instead, since its keyspace may be new. But a health
// check must go on to check the node, and an anonymous caller must not learn which names exist.
func (c *call) acceptsStaleNames() bool { return c.isDiagnostic || c.conn.isAnonymous() }

// lookUp implements find. It asks group 0 if the local catalog lacks the name. With bestEffort, the
// newest catalog in reach decides while group 0 has no leader.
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
	// Count what gRPC may buffer of the call's message while the call waits for group 0. Only a
	// login has c.keyspace set here, and it has read its message already.
	if c.keyspace == nil {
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
