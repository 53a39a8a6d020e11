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
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/quictransport/pki"
)

// This file decides the keyspace and the caller's identity for every call. docs/reference/access.md
// has the rules as tables. What the caller may do is checked later, by the keyspace itself.
//
// These things can name a keyspace: the client's certificate, the host name that it has dialled,
// and its login (USER@KEYSPACE) or the token from that login. selectKeyspace combines them. Another
// cluster that follows a keyspace here may put the name into the gRPC path instead of the host name
// (pathKeyspace). The request's Host header chooses nothing under TLS, but must agree like the rest
// (agreement.go). A "mismatch" is an error which says that these lead to no keyspace that the
// caller may use.
//
// There are these kinds of callers:
//   - One with an "own" certificate, which the cluster's CA has issued. The certificate states
//     its rights.
//   - One with a "foreign" certificate, from a tenant's CA. It may use only keyspaces that trust
//     that CA.
//   - An anonymous caller, which has no certificate. (A client of a loopback port without TLS does
//     not count as anonymous.) It gets the same refusal whether a keyspace is missing or closed to
//     it, so that it cannot learn which names exist. The true reason goes only to the log
//     (refusalCause).
//
// "Auth is on" means that the keyspace checks users and roles, as after `etcdctl auth enable`.

// unverifiedLogin is the identity of a caller whose token is not flotilla's, has expired or has no
// signature. The keyspace recognizes it by a Login other than 0 together with an empty User. As in
// etcd, the keyspace ignores such a token while Auth is off. While Auth is on, it tells the client
// to log in again.
var unverifiedLogin = mvccwire.Caller{Login: 1}

// choose returns the keyspace of a call other than a login, and sets c.caller.
func (c *call) choose() (*keyspace, error) {
	presented := c.conn.readToken(c.token)
	// isToken says that the client's token has flotilla's format. claimed.proof is its signature,
	// which is not verified yet.
	claimed, isToken := presented.token, presented.isFlotillaToken

	// Find the keyspace. The token, if there is one, names a keyspace too.
	k, err := c.keyspaceFor(claimed.keyspace)
	if err != nil && isMismatch(err) {
		c.refusalCause = err
	}

	// A new login may lead a caller with a token to a keyspace, but cannot settle a disagreement.
	// An anonymous caller gets the same answer for every mismatch.
	mayLogInAgain := isToken && !errors.Is(err, errTwoKeyspaces)
	if isMismatch(err) && (mayLogInAgain || c.conn.isAnonymous()) {
		return nil, c.loginNeeded()
	}
	if err != nil {
		return nil, err
	}
	if isToken && claimed.clusterID != k.clusterID {
		// The token is for an earlier keyspace of this name.
		return nil, c.loginNeeded()
	}

	c.requestedKeyspace = k.name
	verified := false
	if claimed.proof != "" {
		verified, err = c.checkToken(k, claimed, presented.digest)
		if err != nil {
			return nil, err
		}
	}

	if verified {
		c.conn.recordLogin(k.id)
		c.caller = &mvccwire.Caller{User: claimed.user, Login: claimed.authRevision, NeedsAuth: c.needsAuth(k)}
	} else if err := c.identifyWithoutLogin(k); err != nil {
		return nil, err
	}

	// enterKeyspace makes the last checks, such as that k is not suspended.
	if err := c.enterKeyspace(k); err != nil {
		return nil, err
	}
	c.noteSharedHosts()
	return k, nil
}

// identifyWithoutLogin sets c.caller for a client that has no verified token. It returns an error
// if such a client may not use k.
func (c *call) identifyWithoutLogin(k *keyspace) error {
	switch {
	case !c.admittedTo(k):
		// The caller is anonymous, has no valid token, and k is not open to such callers.
		//
		// Record the cause only for a client without a token. A client with a token will log in
		// again, and that login is logged if it fails.
		if c.token == "" {
			c.refusalCause = errNotOpen
		}
		return c.loginNeeded()
	case c.token != "":
		// The client has sent a token, but not a valid one.
		c.caller = &unverifiedLogin
	case c.conn.credential.kind == ownCertificate && c.conn.rights.Scope != pki.ScopeProxy:
		// A certificate of the cluster makes its holder the keyspace's owner, whose rights are not
		// checked. A nil caller stands for the owner. A certificate for a proxy is the exception,
		// since the proxy passes on the calls of others.
		c.caller = nil
	default:
		// As in etcd, the common name of a foreign certificate is the user. For other callers the
		// name is empty.
		c.caller = &mvccwire.Caller{User: c.conn.credential.commonName}
	}
	return nil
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

// loginTarget is the keyspace of a login, and says how to read the login name. A name such as
// alice@shop may mean the user alice in the keyspace shop, or a user whose name contains an @.
type loginTarget struct {
	keyspace *keyspace
	// shortName is the login name without its suffix @KEYSPACE, if the suffix names this keyspace,
	// and is empty otherwise. Either the short name or the whole name may be that of the user.
	shortName string
	// conflict is set if the suffix seems to name another keyspace than the one that the
	// certificate or the host name selects. The suffix was then ignored, and the whole name is
	// taken as the user's. conflict refuses the login unless there is such a user.
	conflict error
	// suffixIsKeyspace says that a keyspace has the suffix as its name, or has had it. Any other
	// suffix may be a part of the user's name, or even of a password.
	suffixIsKeyspace bool
}

// chooseForLogin returns the keyspace for a login with this name. During a login, c.keyspace is a
// placeholder that stands for no keyspace. If an anonymous caller names a wrong keyspace,
// chooseForLogin returns that placeholder and no error. The login then fails as with a wrong
// password, which does not reveal whether the keyspace exists.
func (c *call) chooseForLogin(name string) (target loginTarget, err error) {
	var named string
	user, keyspace, found := strings.CutLast(name, "@")
	if found && user != "" && catalog.CheckKeyspaceName(keyspace) == nil {
		target.shortName, named = user, keyspace
	}

	target.keyspace, err = c.keyspaceFor(named)
	if named != "" && (errors.Is(err, errTwoKeyspaces) || errors.Is(err, errNotTrusted)) {
		target, err = c.chooseForWholeName(named, err)
	}
	if isMismatch(err) {
		c.refusalCause = c.causeOfLoginMismatch(err, named)
	}
	if c.conn.isAnonymous() && isMismatch(err) {
		target.keyspace, err = c.keyspace, nil
	}
	return target, err
}

// chooseForWholeName is chooseForLogin for a name whose suffix conflicts with the certificate or
// the host, as the error conflict says. It takes the whole name for a user's name, in the keyspace
// that those select.
func (c *call) chooseForWholeName(suffix string, conflict error) (target loginTarget, err error) {
	target.suffixIsKeyspace = certauth.IsKeyspaceName(c.server.host.View(), suffix)
	target.keyspace, err = c.keyspaceFor("")
	switch {
	case target.suffixIsKeyspace && isMismatch(err):
		err = conflict
	case target.suffixIsKeyspace:
		target.conflict = conflict
	case c.hostKeyspace == "" && c.pathKeyspace == "":
		// This error does not quote the suffix.
		target.conflict = errTwoKeyspaces
	}
	return target, err
}

// refuseConflict returns the error for a login that is refused because of target.conflict. An
// anonymous caller is not told the names.
func (c *call) refuseConflict(target loginTarget) error {
	c.refusalCause = target.conflict
	if c.conn.isAnonymous() {
		return errTwoKeyspaces
	}
	return target.conflict
}

// causeOfLoginMismatch returns the cause to log for a login that has failed with mismatch. suffix
// is the part of the login name after the @, or "".
func (c *call) causeOfLoginMismatch(mismatch error, suffix string) error {
	// If no keyspace has ever had the suffix as its name, the suffix may be any text that the
	// client has typed. Keep that out of the log, by returning a cause that does not quote it.
	suffixNotFound := status.Code(mismatch) == codes.NotFound && suffix != "" && c.hostKeyspace == ""
	if suffixNotFound && !certauth.IsKeyspaceName(c.server.host.View(), suffix) {
		return errLoginMismatch
	}
	return mismatch
}

// isMismatch reports whether an error of keyspaceFor says that the keyspace does not exist, or that
// the caller's certificate, host name and login do not lead to one that it may use.
func isMismatch(err error) bool {
	return status.Code(err) == codes.NotFound ||
		errors.Is(err, errTwoKeyspaces) ||
		errors.Is(err, errNotTrusted) ||
		errors.Is(err, errNoBoundKeyspace)
}

// keyspaceFor gathers the facts for selectKeyspace, and returns the keyspace that it selects if the
// call's hosts agree. loginKeyspace is the keyspace that a token or a login names, or empty.
func (c *call) keyspaceFor(loginKeyspace string) (*keyspace, error) {
	conn := c.conn
	hosts, err := c.hostsThatCount(loginKeyspace)
	if err != nil {
		return nil, err
	}
	facts := selectors{
		rights:        conn.rights,
		host:          hosts.selected,
		hostIsCertain: conn.serverCertKeyspace != "",
		path:          c.pathKeyspace,
		login:         loginKeyspace,
		foreign:       conn.credential.kind == foreignCertificate,
	}

	view := c.server.host.View()
	if facts.foreign {
		// Find the keyspaces that trust the client's CA, and the one to which the CA is bound,
		// which its clients get if they name none.
		trusted := conn.trustResultAt(view)
		facts.trustedBy = trusted.groups
		facts.boundKeyspace = trusted.boundKeyspace
		facts.isBound = trusted.isBound
	}

	chosen, err := selectKeyspace(view, facts)
	c.hostKeyspace = chosen.host
	if err != nil {
		return nil, err
	}
	k, err := c.findChosen(view, chosen)
	if status.Code(err) == codes.NotFound && chosen.host != "" && !facts.hostIsCertain {
		err = c.blameHost(err)
	}
	if err == nil {
		err = hosts.checkHosts(chosen.naming)
	}
	if err != nil {
		return nil, err
	}
	return k, nil
}

// findChosen returns the keyspace that selectKeyspace has chosen in view.
func (c *call) findChosen(view *catalog.View, chosen selection) (*keyspace, error) {
	switch conn := c.conn; {
	case conn.credential.kind == foreignCertificate:
		return c.cachedKeyspace(chosen.keyspace, chosen.id)
	case conn.lostIssuer(view):
		// Another cluster has issued the certificate. A keyspace that is a copy from that cluster
		// can accept such certificates, but this one has stopped accepting them.
		return nil, errNotTrusted
	case conn.credential.issuer.CA != "":
		// Another cluster has issued the certificate, and the keyspace in view accepts it. Use that
		// keyspace's id, because a later keyspace of the same name may not accept it.
		id, _ := view.Keyspace(chosen.keyspace)
		return c.cachedKeyspace(chosen.keyspace, id)
	}
	return c.findKeyspace(chosen.keyspace)
}

// noHostNames stands for hosts that play no part in a call.
var noHostNames = &hostNames{}

// hostsThatCount returns what the call's hosts name, unless they are irrelevant to the caller.
func (c *call) hostsThatCount(loginKeyspace string) (*hostNames, error) {
	rights := c.conn.rights
	if rights.Scope == pki.ScopeMetrics {
		// This call is refused anyway, so it must not cause a lookup in group 0.
		return noHostNames, nil
	}
	if c.pathKeyspace != "" && rights.Keyspace == "" && loginKeyspace == "" {
		// The path stands in for the host. A standby copies all keyspaces through one host, and no
		// keyspace may stop that by having the host's name.
		return noHostNames, nil
	}

	hosts, err := c.namedByHosts()
	if err == nil && c.conn.credential.kind == foreignCertificate && hosts.selected != "" && loginKeyspace == "" {
		// Make sure that the local catalog is not too old to know the host name's keyspace.
		err = c.confirmHost(hosts.selected)
	}
	return hosts, err
}

// admittedTo reports whether the caller may use k without a password while k's Auth is off. k must
// have come from keyspaceFor, which has checked the caller's certificate. A caller without a
// certificate is admitted only if k is open to anonymous callers.
func (c *call) admittedTo(k *keyspace) bool {
	return !c.conn.isAnonymous() || c.conn.admitIfOpen(k.id, c.ctx.Done())
}

// cachedKeyspace returns the server's state for a keyspace, like Server.keyspaceOf. It avoids that
// method's lock if the connection's last call was for the same keyspace.
func (c *call) cachedKeyspace(name string, id flotilla.GroupID) (*keyspace, error) {
	if last := c.conn.lastKeyspace.Load(); last != nil && last.id == id && last.name == name {
		return last, nil
	}
	k, err := c.server.keyspaceOf(name, id)
	c.conn.lastKeyspace.Store(k)
	return k, err
}

// findKeyspace returns the keyspace of this name, even if another node has only just created it.
func (c *call) findKeyspace(name string) (*keyspace, error) {
	return c.lookUp(name, c.acceptsStaleNames())
}

// acceptsStaleNames reports whether the call may be told that its keyspace does not exist while
// group 0 has no leader to confirm that. Most callers are told to try again instead, since their
// keyspace may be new. There are two exceptions. A health check (isDiagnostic) must go on to check
// the node. An anonymous caller must get the same answer for every name, or it would learn which
// names exist.
func (c *call) acceptsStaleNames() bool { return c.isDiagnostic || c.conn.isAnonymous() }

// errNotLookedUp says that the local catalog lacks a name. That does not show that no keyspace has
// the name, so it must not be remembered.
var errNotLookedUp = status.Error(codes.Unavailable, "flotilla: this node does not know the keyspace")

// lookUp implements findKeyspace. It asks group 0 if the local catalog lacks the name. If group 0
// has no leader and bestEffort is set, it uses the newest catalog of any reachable node instead of
// failing.
func (c *call) lookUp(name string, bestEffort bool) (*keyspace, error) {
	s := c.server
	if id, found := s.host.View().Keyspace(name); found {
		return c.cachedKeyspace(name, id)
	}
	if catalog.CheckKeyspaceName(name) != nil {
		return nil, noSuchKeyspace(name)
	}
	if c.skipsLookups {
		return nil, errNotLookedUp
	}

	// Anybody can cause a lookup, so the number that may wait for group 0 at a time is limited.
	lookups := &s.placeholderKeyspace(c.conn.rights).lookups
	if !lookups.take(1) {
		return nil, statusOf(&flotilla.Error{Code: flotilla.CodeOverloaded})
	}
	defer lookups.add(-1)
	// While the call waits for group 0, gRPC may buffer its message, up to the flow-control window.
	// Reserve that memory, except for a login, which has read its message already. A login is the
	// only call that has c.keyspace set at this point.
	if c.keyspace == nil {
		if err := c.window.open(c.conn.account.Load()); err != nil {
			return nil, statusOf(err)
		}
	}

	g, err := retry(c, s.cfg.requestTimeout(), func(ctx context.Context) (*flotilla.Group, error) {
		if bestEffort {
			ctx = catalogsync.WithMode(ctx, catalogsync.BestEffort)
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
