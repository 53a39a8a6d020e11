package etcd

import (
	"context"
	"crypto/sha256"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/format/mvccwire"
	"flotilla/quictransport/pki"
)

const (
	// maxBcryptCost is the highest bcrypt cost of a hash that is checked. A check at this cost
	// takes about a second, each further step doubles that, and nothing can interrupt it. etcd's
	// default is 10.
	maxBcryptCost = 14
	// passwordShare is the part of the processors that checking passwords may keep busy, and
	// signatureShare the same for checking the signatures of tokens.
	passwordShare, signatureShare = 0.5, 0.125
	// waitingPasswords and waitingSignatures are how many checks of each kind may wait in one
	// queue. A keyspace has separate queues for callers with and without a certificate.
	// waitingSignatures is higher because a client may send many requests at once with a new token.
	waitingPasswords, waitingSignatures = 1024, 4096
	// loginTimeout is how long a login waits for the check of its password. It is longer than a
	// request's timeout, because etcd's Go client does not repeat its first login.
	loginTimeout = 30 * time.Second
	// decoyHash is a hash of cost 10 that matches no password. The login of an unknown user is
	// checked against it, so that it takes as long as any other.
	decoyHash = "$2a$10$....................................................."
)

// SkipDecoyHashes makes the check against decoyHash fail immediately, which speeds up tests with
// many failed logins. It is exported for flotilla's own packages, which call it before the first
// login.
func (s *Server) SkipDecoyHashes() {
	s.compareHash = func(hash, password []byte) error {
		if string(hash) == decoyHash {
			return bcrypt.ErrMismatchedHashAndPassword
		}
		return bcrypt.CompareHashAndPassword(hash, password)
	}
}

var errCostlyHash = status.Errorf(
	codes.InvalidArgument,
	"flotilla: the password's hash has a bcrypt cost above %d: set the password again",
	maxBcryptCost,
)

// authenticate serves etcd's Authenticate: it checks the password and answers with a token, which
// the client sends with its later requests.
//
// A login also chooses the keyspace, since its name may have the form USER@KEYSPACE. So the call
// begins without a keyspace, and c.keyspace is only a placeholder that holds the limits of such
// calls. The steps are:
//
//  1. chooseForLogin finds the keyspace. In its result, shortName is the name without its suffix,
//     if the suffix names that keyspace. conflict says that the suffix names another keyspace
//     than the client's certificate or host name does.
//  2. findUser reads the user's password hash from the keyspace, together with the state of its
//     Auth, which is etcd's system of users and roles.
//  3. If the keyspace has Auth on, the password is checked, and the token is signed. With Auth off,
//     the token is unsigned and only names the keyspace.
//  4. enterKeyspace makes the last check of access, and assigns the connection to the keyspace.
//
// An anonymous caller is one without a client certificate. It must not learn which keyspaces and
// users exist. So if it names a keyspace that does not exist, it gets the placeholder, whose group
// is nil. Its login then fails like one with a wrong password.
func (c *call) authenticate(message []byte) (_ encoded, err error) {
	var request pb.AuthenticateRequest
	if err := decode(message, &request); err != nil {
		return nil, err
	}

	target, err := c.chooseForLogin(request.Name)
	if err != nil {
		return nil, err
	}

	k := target.keyspace
	// Take a place in the keyspace's queue of logins first, so that a flood is refused before it
	// reads anything.
	queue, err := c.server.passwords.join(queueName{k.id, c.conn.isAnonymous()})
	if err != nil {
		return nil, err
	}
	defer queue.leave()

	owner := c.asOwner(k)
	defer owner.releaseResponse()
	// The caller has no identity yet, so the user is read through owner, a second call that has all
	// rights. owner also counts the login in the keyspace's metrics.
	owner.stopwatch.Start()
	counted := owner.count(c.server.methods[pb.Auth_Authenticate_FullMethodName])
	defer func() { counted.end(statusOf(err)) }()

	// The read is linearizable, so that a changed password takes effect immediately.
	user, state, err := owner.findUser(request.Name, target.shortName, linearizableRead)
	defer func() { c.auditLogin("Authenticate", k, user, state, err) }()
	if err != nil {
		return nil, err
	}

	owner.stopwatch.Enter(diagnose.Execution)
	// Tell the operator if this login must fail because the keyspace has users but Auth is off, and
	// the caller has no certificate.
	c.recordLockout(k, state)
	t := token{keyspace: k.name, clusterID: k.clusterID}
	if c.needsNoPassword(k, state) {
		if err := c.checkWithAuthOff(target, state); err != nil {
			return nil, err
		}
	} else {
		if err := c.checkPassword(k, request.Name, state.Credentials, request.Password); err != nil {
			return nil, c.blameConflict(target, err)
		}
		counted.login = user // only after the check, since people may type a password as the name
		// Tell the operator if the login seems to come through a proxy that lends its own
		// certificate's rights to callers who do not log in.
		c.recordUnsafeProxy(k)
		t, err = c.server.issue(k, user, state.Revision)
		if err != nil {
			return nil, err
		}
	}

	if err := c.enterKeyspace(k); err != nil {
		return nil, err
	}
	return encode(&pb.AuthenticateResponse{Header: owner.header(state.keyRevision), Token: t.text()})
}

// checkWithAuthOff decides on a login to a keyspace that needs no password. It returns nil if the
// login only serves to choose the keyspace.
func (c *call) checkWithAuthOff(target loginTarget, state authState) error {
	if target.conflict != nil {
		return c.refuseConflict(target)
	}
	if state.HasUsers && target.shortName == "" {
		// The keyspace has users, and the name has no suffix @KEYSPACE. So this is a real login.
		// Answer as etcd does while Auth is off. The client then continues without a token, and
		// finds its keyspace as this call has.
		return rpctypes.ErrGRPCAuthNotEnabled
	}
	return nil
}

// blameConflict returns the error for a login whose password has been refused with err. If the
// login names another keyspace, that is the likely cause. But an anonymous caller must not learn
// that the keyspace exists, and the callers behind a proxy may be anonymous.
func (c *call) blameConflict(target loginTarget, err error) error {
	if target.conflict == nil || !target.suffixIsKeyspace || !errors.Is(err, rpctypes.ErrGRPCAuthFailed) {
		return err
	}
	c.refusalCause = target.conflict
	if c.conn.isAnonymous() || c.conn.rights.Scope == pki.ScopeProxy {
		return err
	}
	return target.conflict
}

// issue returns a signed token for a user. authRevision is the keyspace's Auth revision when the
// password was checked. That revision counts the changes of users and roles.
//
// If the same token was issued a moment ago, it is taken from k.issued instead of being signed
// again. The token is added to k.tokens, the tokens in use at this node, so that this node need not
// check its signature.
func (s *Server) issue(k *keyspace, user string, authRevision uint64) (token, error) {
	t, found := k.issued.find(user, authRevision)
	if !found {
		t = token{
			keyspace:     k.name,
			clusterID:    k.clusterID,
			user:         user,
			authRevision: authRevision,
			issued:       time.Now(),
		}
		if err := t.sign(s.host.TLS().Current(), s.host.View().Identity.ClusterID, k.id); err != nil {
			return token{}, err
		}
		k.issued.keep(t)
	}
	k.tokens.add(digestOf(t.text()), time.Now())
	return t, nil
}

// chooseByPassword finds the keyspace for a scrape of /metrics, and checks the name and password
// that the scrape brings. Prometheus cannot ask for a token, so it sends them each time. The user
// is read from a replica's own, possibly stale, state, because a scrape must succeed without
// a leader.
func (c *call) chooseByPassword(name, password string) (*keyspace, error) {
	c.keyspace = c.server.placeholderKeyspace(c.conn.rights)
	target, err := c.chooseForLogin(name)
	k := target.keyspace
	if err != nil {
		return nil, err
	}

	// A caller that names another keyspace than its certificate or host must not get the metrics of
	// theirs instead. With a certificate of the cluster, a suffix that is no keyspace is ignored.
	wrongKeyspace := target.conflict != nil &&
		(target.suffixIsKeyspace || c.conn.credential.kind == foreignCertificate)
	// A caller that its certificate or a loopback port lets in needs no password.
	if !c.conn.isAnonymous() && !wrongKeyspace {
		return k, c.server.accessDenied(k)
	}

	queue, err := c.server.passwords.join(queueName{keyspace: k.id, anonymous: true})
	if err != nil {
		return nil, err
	}
	defer queue.leave()

	owner := c.asOwner(k)
	defer owner.releaseResponse()
	user, state, err := owner.findUser(name, target.shortName, staleRead)
	if err != nil {
		return nil, err
	}
	if c.needsNoPassword(k, state) {
		if target.conflict != nil {
			return nil, c.refuseConflict(target)
		}
		return k, c.enterKeyspace(k)
	}

	err = c.blameConflict(target, c.checkPassword(k, name, state.Credentials, password))
	if err != nil {
		c.auditLogin(scrapeAction, k, user, state, err)
		return nil, err
	}
	c.auditFirstScrape(k, user, state)
	return k, c.enterKeyspace(k)
}

// auditFirstScrape logs a successful scrape if it is the first of a series with one password.
// Scrapes come every few seconds, so the others are not logged.
//
// k.tokens forgets an entry that has not been used for a while, so a made-up entry there tracks the
// series. No real token begins with "scrape ".
func (c *call) auditFirstScrape(k *keyspace, user string, state authState) {
	series := digestOf("scrape " + string(state.Hash))
	if k.tokens.use(series, time.Now()) {
		return
	}
	c.auditLogin(scrapeAction, k, user, state, nil)
	k.tokens.add(series, time.Now())
}

// needsNoPassword reports whether k exists, has Auth off, and is open to the caller.
func (c *call) needsNoPassword(k *keyspace, state authState) bool {
	return !state.Enabled && k.group != nil && c.admittedTo(k)
}

// findUser looks up the user of a login. It tries the whole name first, and then short, which is
// the name without the suffix @KEYSPACE, or "" if there is none. stale allows a read from a replica
// that is behind. For the placeholder keyspace it finds nobody.
func (c *call) findUser(whole, short string, stale bool) (user string, state authState, err error) {
	if c.keyspace.group == nil {
		return "", state, nil
	}
	state, err = c.queryAuth(mvccwire.AskCredentials(whole), stale)
	if err != nil || state.Found || short == "" || !state.Enabled {
		return whole, state, err
	}
	state, err = c.queryAuth(mvccwire.AskCredentials(short), stale)
	return short, state, err
}

// checkPassword fails unless Auth is on (credentials.Enabled) and password is the user's. Neither
// the error nor the time taken tells an anonymous caller why.
func (c *call) checkPassword(k *keyspace, name string, credentials mvccwire.Credentials, password string) error {
	cost, err := bcrypt.Cost(credentials.Hash)
	hash := credentials.Hash
	usable := credentials.Enabled && !credentials.NoPassword && err == nil && cost <= maxBcryptCost
	if !usable {
		// A caller with a certificate may be told why the user's hash cannot be used.
		if credentials.NoPassword && !c.conn.isAnonymous() {
			return mvccwire.ErrNoPasswordUser
		}
		if cost > maxBcryptCost && !c.conn.isAnonymous() {
			return errCostlyHash
		}
		// Otherwise the password is checked against the decoy, and the login fails afterwards.
		hash = []byte(decoyHash)
	}

	ctx, cancel := context.WithTimeout(c.ctx, loginTimeout)
	defer cancel()
	digest := sha256.Sum256([]byte(name))
	matches, err := c.server.verify(ctx, passwordRequest{
		Group:     k.id,
		Anonymous: c.conn.isAnonymous(),
		Name:      digest[:],
		Hash:      hash,
		Password:  []byte(password),
	})
	switch {
	case err == nil && (!usable || !matches):
		// Note the keyspace and the real reason for the log. The caller gets neither.
		c.requestedKeyspace = k.name
		if k.group != nil && !credentials.Enabled {
			c.refusalCause = errNotOpen
		}
		return rpctypes.ErrGRPCAuthFailed
	case err != nil && c.server.ctx.Err() != nil:
		return rpctypes.ErrGRPCStopped
	case err != nil && ctx.Err() != nil:
		return c.waitedTooLong()
	}
	return err
}

// checkToken reports whether a node has issued the token t for k, and t has not expired. It
// verifies the signature only when this node first sees the token. After that the token's digest is
// in k.tokens, the tokens in use, and each use extends its time there. What the token's user may do
// is not checked here, but by the keyspace, with each request.
func (c *call) checkToken(k *keyspace, t token, digest tokenDigest) (verified bool, _ error) {
	c.tokenDigest = digest
	if k.tokens.use(digest, time.Now()) {
		// From time to time, make sure that the login is still valid.
		if k.tokens.dueForRecheck(digest, time.Now()) && c.loginHasEnded(k, t) {
			k.tokens.forget(digest)
			return false, nil
		}
		return true, nil
	}
	return c.checkNewToken(k, t, digest)
}

// checkNewToken is checkToken for a token that is not in use at this node. It verifies the
// signature and the age of t, and adds a valid token to k.tokens.
func (c *call) checkNewToken(k *keyspace, t token, digest tokenDigest) (verified bool, _ error) {
	s := c.server
	queue, err := s.signatures.join(queueName{k.id, c.conn.isAnonymous()})
	if err != nil {
		return false, err
	}
	defer queue.leave()
	// While the call waits in the queue, gRPC may buffer its message. Reserve memory for that in
	// the connection's account.
	if err := c.window.open(c.conn.account.Load()); err != nil {
		return false, statusOf(err)
	}

	err = c.compute(queue, func() {
		// Another call may have verified the same token while this one waited.
		verified = k.tokens.use(digest, time.Now()) || t.verify(s.host.TLS().Current(), s.host.View(), k.id)
	})
	if !verified {
		return false, err
	}
	// A token expires tokenTTL after its last use at any node. So a token that was issued longer
	// ago is valid only if another node has it in use, and its login has not ended.
	if time.Since(t.issued).Abs() > tokenTTL {
		if used, err := c.usedElsewhere(k, digest); !used || c.loginHasEnded(k, t) {
			return false, err
		}
	}
	k.tokens.add(digest, time.Now())
	return true, nil
}

// loginHasEnded asks k whether the login of t has ended, as it does with a new password. The
// keyspace would refuse each request with such a token anyway. But without this check a former user
// could keep the token in use forever, and with it take a share of the keyspace's connections
// and limits.
func (c *call) loginHasEnded(k *keyspace, t token) bool {
	ctx, cancel := context.WithTimeout(c.ctx, c.server.cfg.ElectionTimeout)
	defer cancel()
	asUser := c.withContext(ctx)
	defer asUser.releaseResponse()
	asUser.keyspace = k
	asUser.caller = &mvccwire.Caller{User: t.user, Login: t.authRevision, NeedsAuth: true}
	_, err := asUser.permit(mvccwire.NeedUser, nil, nil)
	return errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken)
}
