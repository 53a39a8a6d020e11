package etcd

import (
	"encoding/base64"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/mvccwire"
)

// authAPI lists the methods of etcd's Auth service, which manages a keyspace's users and roles. The
// keyspace's state machine does the work. This file only replaces passwords by their hashes, so
// that no password reaches the log, and passes the requests on. A request that changes something
// becomes a command (authCommand), and any other becomes a query (authQuery).
//
// The entries use these fields of method:
//   - nodeLevel means that the handler finds its keyspace itself.
//   - secret means that the request may contain a password.
//   - writes means that a caller with a read-only certificate is refused.
var authAPI = []method{
	{
		name:      pb.Auth_Authenticate_FullMethodName,
		paths:     []string{"/v3/auth/authenticate"},
		unary:     (*call).authenticate,
		nodeLevel: true,
		secret:    true,
	},
	{
		name:  pb.Auth_AuthStatus_FullMethodName,
		paths: []string{"/v3/auth/status"},
		unary: (*call).authStatus,
	},
	authCommand("AuthEnable", "enable", mvccwire.AuthEnable, nil),
	authCommand("AuthDisable", "disable", mvccwire.AuthDisable, nil),
	authCommand("UserAdd", "user/add", mvccwire.UserAdd, (*call).hashNewUser),
	authCommand("UserChangePassword", "user/changepw", mvccwire.UserChangePassword, (*call).hashNewPassword),
	authCommand("UserDelete", "user/delete", mvccwire.UserDelete, nil),
	authCommand("UserGrantRole", "user/grant", mvccwire.UserGrantRole, nil),
	authCommand("UserRevokeRole", "user/revoke", mvccwire.UserRevokeRole, nil),
	authCommand("RoleAdd", "role/add", mvccwire.RoleAdd, nil),
	authCommand("RoleDelete", "role/delete", mvccwire.RoleDelete, nil),
	authCommand("RoleGrantPermission", "role/grant", mvccwire.RoleGrantPermission, nil),
	authCommand("RoleRevokePermission", "role/revoke", mvccwire.RoleRevokePermission, nil),
	authQuery("UserGet", "user/get", mvccwire.UserGet),
	authQuery("UserList", "user/list", mvccwire.UserList),
	authQuery("RoleGet", "role/get", mvccwire.RoleGet),
	authQuery("RoleList", "role/list", mvccwire.RoleList),
}

// errWouldLockOut refuses an AuthDisable that would lock out its own caller. With Auth off,
// passwords are not checked, so a client that has only a password has no access. The call is
// refused because etcd's API has no way to warn or to ask for confirmation.
var errWouldLockOut = status.Error(codes.FailedPrecondition,
	"flotilla: Auth stays on, because switching it off would lock out you and every other client that has only a password: "+
		"do it with a client certificate, or have the operator run `flotilla keyspace open` first, which then lets anyone in")

// authMethod returns a method of the Auth service, without its handler. The message types of a
// method such as UserAdd are named AuthUserAddRequest and so on. Only AuthEnable and AuthDisable
// have types that are named after the method itself.
func authMethod(name, path string) method {
	m := method{name: "/etcdserverpb.Auth/" + name, paths: []string{"/v3/auth/" + path}}
	if path != "enable" && path != "disable" {
		m.messagePrefix = "Auth" + name
	}
	return m
}

// authCommand returns a method that changes users or roles. which identifies the operation for the
// state machine. hash, if not nil, replaces the request's password by its hash.
//
// The keyspace checks the caller's rights when it applies the command. permitLatest also checks
// them beforehand, so that only an administrator can cause the costly hashing of a password.
func authCommand(name, path string, which mvccwire.AuthCall, hash func(*call, []byte) ([]byte, error)) method {
	m := authMethod(name, path)
	m.writes, m.secret = true, hash != nil
	m.unary = func(c *call, request []byte) (_ encoded, err error) {
		defer func(original []byte) { c.auditUsers(name, which, original, err) }(request)
		if err := c.mayChangeAuth(which); err != nil {
			return nil, err
		}
		if hash != nil {
			request, err = hash(c, request)
			if err != nil {
				return nil, err
			}
		}

		return c.reply(c.propose(mvccwire.OpAuth, which.Message(request)))
	}
	return m
}

// mayChangeAuth fails unless the caller is an administrator. It also refuses an AuthDisable that
// would lock out its own caller.
func (c *call) mayChangeAuth(which mvccwire.AuthCall) error {
	if err := c.permitLatest(mvccwire.NeedAdmin); err != nil {
		return err
	}
	if which != mvccwire.AuthDisable {
		return nil
	}
	if c.needsAuth(c.keyspace) {
		// The caller has access only through its password.
		return errWouldLockOut
	}
	// The caller has other access, but other clients may not.
	c.warnOfLockout()
	return nil
}

// authQuery returns a method that reads users or roles.
func authQuery(name, path string, which mvccwire.AuthCall) method {
	m := authMethod(name, path)
	m.unary = func(c *call, request []byte) (encoded, error) {
		// Reject a malformed request before it reaches the keyspace. Any message type will do.
		if err := decode(request, &pb.AuthUserListRequest{}); err != nil {
			return nil, err
		}
		return c.readAuth(which.Message(request))
	}
	return m
}

func (c *call) authStatus([]byte) (encoded, error) {
	return c.readAuth(mvccwire.AuthStatus.Message(nil))
}

func (c *call) readAuth(message []byte) (encoded, error) {
	return c.reply(answerOf(c.read(mvccwire.Request(mvccwire.OpAuth, message), linearizableRead, noExtraTime)))
}

// hashNewUser replaces the password in an AuthUserAddRequest by its hash.
func (c *call) hashNewUser(request []byte) (_ []byte, err error) {
	var r pb.AuthUserAddRequest
	if err := decode(request, &r); err != nil {
		return nil, err
	}
	hashed := &pb.AuthUserAddRequest{Name: r.Name, Options: r.Options}
	if !r.Options.GetNoPassword() {
		hashed.HashedPassword, err = c.hash(r.Password)
		if err != nil {
			return nil, err
		}
	}
	return proto.Marshal(hashed)
}

// hashNewPassword replaces the password in the request by its hash. Like etcd, it accepts a hash
// that the client has computed, unless the hash is so costly that no login could be checked
// in time.
func (c *call) hashNewPassword(request []byte) (_ []byte, err error) {
	var r pb.AuthUserChangePasswordRequest
	if err := decode(request, &r); err != nil {
		return nil, err
	}

	hashed := &pb.AuthUserChangePasswordRequest{Name: r.Name, HashedPassword: r.HashedPassword}
	if given, err := base64.StdEncoding.DecodeString(r.HashedPassword); err == nil {
		if cost, _ := bcrypt.Cost(given); cost > maxBcryptCost {
			return nil, errCostlyHash
		}
	}
	if r.Password != "" && r.HashedPassword == "" {
		hashed.HashedPassword, err = c.hash(r.Password)
		if err != nil {
			return nil, err
		}
	}
	return proto.Marshal(hashed)
}

// hash returns the bcrypt hash of a password, in base64.
func (c *call) hash(password string) (string, error) {
	// Hashing takes much processor time, so it waits for its turn in the keyspace's queue.
	q, err := c.server.passwords.join(queueName{keyspace: c.keyspace.id})
	if err != nil {
		return "", err
	}
	defer q.leave()
	var hash []byte
	if err := c.compute(q, func() {
		hash, err = bcrypt.GenerateFromPassword([]byte(password), bcrypt.DefaultCost)
	}); err != nil {
		return "", err
	}
	if err != nil { // the password is too long
		return "", status.Error(codes.Unknown, err.Error())
	}
	return base64.StdEncoding.EncodeToString(hash), nil
}
