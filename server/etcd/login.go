package etcd

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/mvcc/mvccwire"
)

const (
	// maxCost is the highest cost of a hash that is checked. Each step doubles the time, nothing can interrupt bcrypt, and this
	// takes about a second. etcd's default is 10.
	maxCost = 14
	// Passwords may keep half of the processors busy, and the signatures of tokens an eighth.
	passwordShare, signatureShare = 0.5, 0.125
	// waitingPasswords and waitingSignatures bound one queue. A client may send many requests at once with a new token.
	waitingPasswords, waitingSignatures = 512, 4096
	// decoyHash is a hash of cost 10 that no password has. A login without a user is checked against it, to take as long as others.
	decoyHash = "$2a$10$....................................................."
)

var errCostlyHash = status.Errorf(codes.InvalidArgument, "flotilla: the password's hash has a bcrypt cost above %d: set the password anew", maxCost)

// authenticate serves etcd's Authenticate: it checks the password and answers with a token. The keyspace may be named in the
// message itself, so the call begins without one, and c.keyspace only holds the limits of such calls.
func (c *call) authenticate(message []byte) (_ encoded, err error) {
	var r pb.AuthenticateRequest
	if err := decode(message, &r); err != nil {
		return nil, err
	}
	to, err := c.chooseForLogin(r.Name)
	if err != nil {
		return nil, err
	}
	k := to.keyspace
	q, err := c.server.passwords.join(queueName{k.id, c.conn.isStranger()})
	if err != nil {
		return nil, err
	}
	defer q.leave()
	owner := c.asOwner(k)
	defer owner.dropAnswer()
	counted := owner.count(c.server.methods[pb.Auth_Authenticate_FullMethodName])
	defer func() { counted.end(statusOf(err)) }()
	user, state, err := owner.findUser(r.Name, to.short, false)
	defer func() { c.auditLogin("Authenticate", k, user, state, err) }()
	if err != nil {
		return nil, err
	}
	t := token{keyspace: k.name, clusterID: k.clusterID}
	if c.needsNoPassword(k, state) {
		switch {
		case to.contradicts:
			return nil, errTwoKeyspaces
		case state.HasUsers && to.short == "": // the client goes on without a token, and needs none to find its keyspace
			return nil, rpctypes.ErrGRPCAuthNotEnabled
		}
	} else {
		if err := c.checkPassword(q, state.Credentials, r.Password); err != nil {
			return nil, err
		}
		t.user, t.login, t.issued = user, state.Revision, time.Now()
		if err := t.sign(c.server.host.TLS().Current(), c.server.host.View().Identity.ClusterID, k.id); err != nil {
			return nil, err
		}
		k.tokens.add(digestOf(t.text()), t.issued)
	}
	if err := c.enter(k); err != nil {
		return nil, err
	}
	return encode(&pb.AuthenticateResponse{Header: owner.header(state.keyRevision), Token: t.text()})
}

// chooseByPassword is choose for a scrape of /metrics that brings a name and a password, since Prometheus cannot ask for a token.
// A replica's own state decides, because a scrape must succeed without a leader. A password that was right is remembered like a
// token, together with its hash, so that thousands of tenants' scrapes cost no bcrypt and a new password ends the old one.
func (c *call) chooseByPassword(name, password string) (*keyspace, error) {
	c.keyspace = c.server.noKeyspace(c.conn.rights)
	to, err := c.chooseForLogin(name)
	k := to.keyspace
	if err != nil {
		return nil, err
	}
	if !c.conn.isStranger() {
		return k, c.server.shutOut(k)
	}
	q, err := c.server.passwords.join(queueName{k.id, true})
	if err != nil {
		return nil, err
	}
	defer q.leave()
	owner := c.asOwner(k)
	defer owner.dropAnswer()
	user, state, err := owner.findUser(name, to.short, true)
	if err != nil {
		return nil, err
	}
	known, now := digestOf(string(state.Hash)+" "+password), time.Now()
	if !c.needsNoPassword(k, state) && (!state.Enabled || !k.tokens.use(known, now)) {
		err := c.checkPassword(q, state.Credentials, password)
		if c.auditLogin(scrapeAction, k, user, state, err); err != nil {
			return nil, err
		}
		k.tokens.add(known, now)
	}
	return k, c.enter(k)
}

// needsNoPassword reports whether k exists, has Auth off, and is open to the caller.
func (c *call) needsNoPassword(k *keyspace, state authState) bool {
	return !state.Enabled && k.group != nil && c.admittedTo(k)
}

// findUser returns the user of a login: the one with the whole name, or else the one with the short name, if that is not empty.
func (c *call) findUser(whole, short string, stale bool) (user string, state authState, err error) {
	if c.keyspace.group == nil {
		return "", state, nil
	}
	state, err = c.askAuth(mvccwire.AskCredentials(whole), stale)
	if err != nil || state.Found || short == "" || !state.Enabled {
		return whole, state, err
	}
	state, err = c.askAuth(mvccwire.AskCredentials(short), stale)
	return short, state, err
}

// checkPassword fails unless Auth is on and password is the user's. Neither the error nor the time tells a stranger why.
func (c *call) checkPassword(q *workQueue, user mvccwire.Credentials, password string) error {
	cost, err := bcrypt.Cost(user.Hash)
	hash, usable := user.Hash, user.Enabled && !user.NoPassword && err == nil && cost <= maxCost
	switch {
	case usable:
	case user.NoPassword && !c.conn.isStranger():
		return mvccwire.ErrNoPasswordUser
	case cost > maxCost && !c.conn.isStranger():
		return errCostlyHash
	default:
		hash = []byte(decoyHash)
	}
	matches := false
	if err := c.compute(q, func() { matches = bcrypt.CompareHashAndPassword(hash, []byte(password)) == nil }); err != nil {
		return err
	}
	if !usable || !matches {
		return rpctypes.ErrGRPCAuthFailed
	}
	return nil
}

// checkToken reports whether a node has issued t for k, and t has not ended. It verifies the signature only when this node first
// sees the token. Whether the login still counts, and what its user may do, the keyspace decides with each request.
func (c *call) checkToken(k *keyspace, t token, digest tokenDigest) (proven bool, _ error) {
	s := c.server
	if c.tokenDigest = digest; k.tokens.use(digest, time.Now()) {
		if k.tokens.dueForRecheck(digest, time.Now()) && c.hasEnded(k, t) {
			k.tokens.forget(digest)
			return false, nil
		}
		return true, nil
	}
	if time.Since(t.issued).Abs() > tokenLife {
		return false, nil
	}
	q, err := s.signatures.join(queueName{k.id, c.conn.isStranger()})
	if err != nil {
		return false, err
	}
	defer q.leave()
	if err := c.window.open(c.conn.account.Load()); err != nil {
		return false, statusOf(err)
	}
	err = c.compute(q, func() {
		now := time.Now()
		if proven = k.tokens.use(digest, now) || t.proves(s.host.TLS().Current(), s.host.View(), k.id); proven {
			k.tokens.add(digest, now)
		}
	})
	return proven, err
}

// hasEnded asks k whether the login of t has ended, as it does with a new password. The keyspace would refuse each request with
// such a token anyway. But without this check a former user could keep the token in use for ever, and with it take a share of the
// keyspace's connections and limits.
func (c *call) hasEnded(k *keyspace, t token) bool {
	ctx, cancel := context.WithTimeout(c.ctx, c.server.cfg.ElectionTimeout)
	defer cancel()
	as := c.under(ctx)
	defer as.dropAnswer()
	as.keyspace, as.caller = k, &mvccwire.Caller{User: t.user, Login: t.login, NeedsAuth: true}
	_, err := as.permit(mvccwire.NeedUser, nil, nil)
	return errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken)
}
