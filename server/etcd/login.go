package etcd

import (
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

// authenticate serves a login. Only its message says which keyspace it is for, so c.keyspace stands for none.
func (c *call) authenticate(message []byte) (_ encoded, err error) {
	var r pb.AuthenticateRequest
	if err := decode(message, &r); err != nil {
		return nil, err
	}
	stranger := c.conn.isStranger()
	to, err := c.chooseForLogin(r.Name)
	k := to.keyspace
	if stranger && isMismatch(err) {
		k, err = c.keyspace, nil
	}
	if err != nil {
		return nil, err
	}
	q, err := c.server.passwords.join(queueName{k.id, stranger})
	if err != nil {
		return nil, err
	}
	defer q.leave()
	owner := c.asOwner(k)
	defer owner.dropAnswer()
	counted := owner.count(c.server.methods[pb.Auth_Authenticate_FullMethodName])
	defer func() { counted.end(statusOf(err)) }()
	user, state, err := owner.findUser(r.Name, to.short)
	if err != nil {
		return nil, err
	}
	t := token{keyspace: k.name, clusterID: k.clusterID}
	if !state.Enabled && k.group != nil && c.admittedTo(k) {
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
	if err := c.conn.settle(k); err != nil {
		return nil, err
	}
	return encode(&pb.AuthenticateResponse{Header: owner.header(state.keyRevision), Token: t.text()})
}

// findUser returns the user of a login: the one with the whole name, or else the one with the short name, if that is not empty.
func (c *call) findUser(whole, short string) (user string, state authState, err error) {
	if c.keyspace.group == nil {
		return "", state, nil
	}
	state, err = c.askAuth(mvccwire.AskCredentials(whole), false)
	if err != nil || state.Found || short == "" || !state.Enabled {
		return whole, state, err
	}
	state, err = c.askAuth(mvccwire.AskCredentials(short), false)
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
