package source

import (
	"context"
	"errors"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// login is the outcome of one call of Authenticate at the source. It holds either the token for
// later calls, or the refusal. at is when it was made.
//
// A login belongs to a connection, because a token of etcd's default kind ("simple") need not be
// valid at another member: each member expires it on its own, and forgets it when it restarts. A
// session is one attempt of a call on a connection, and all sessions of a connection share its
// login. If the source refuses a session's token, needsNewLogin says whether logging in again may
// help, and logIn does it.
type login struct {
	token string // empty if the source has its users and roles (Auth) off
	err   error  // set if the source has refused the password
	at    time.Time
}

// logIn sets s.login to the connection's login, and returns that login's error. It does nothing if
// the credentials have no user. If the connection's login is of no use, it first makes a new one.
// The caller holds connection.handshakeMu.
func (s *session) logIn(ctx context.Context) error {
	c := s.conn
	if c.secrets.user == "" {
		return nil
	}
	if s.mustReplace(c.login) {
		var response pb.AuthenticateResponse
		request := &pb.AuthenticateRequest{Name: c.secrets.user, Password: c.secrets.password}
		err := s.anonymous().withTimeout(lastTimeout).call(
			ctx, pb.Auth_Authenticate_FullMethodName, request, &response,
		)
		// Go on without a token if Auth is off, or if the source has no Authenticate at all. The
		// latter is true of kine, an imitation of etcd, which identifyServer later refuses with a
		// better message.
		if errors.Is(err, rpctypes.ErrGRPCAuthNotEnabled) || KindOf(err) == Unsupported {
			err = nil
		}
		// Remember a success or a refused password. After any other error, the next call
		// tries again.
		if err != nil && KindOf(err) != Credentials {
			return err
		}
		c.login = &login{token: response.Token, err: err, at: time.Now()}
	}
	s.login = c.login
	return s.login.err
}

// mustReplace reports whether l, the login of the connection, has to be made anew.
func (s *session) mustReplace(l *login) bool {
	if l == nil {
		return true
	}
	// The session has used this login already, so the source has just refused its token. If several
	// calls are refused together, only the first logs in, because the others find a newer login.
	if l == s.login {
		return true
	}
	passwordRefused := l.err != nil
	return passwordRefused && time.Since(l.at) >= loginBackoff
}

// needsNewLogin reports whether a call that failed with err may succeed after a new login. That is
// so if the error's text is one of loginTexts, which say that the token is missing or invalid.
//
// It may also be so if a permission was denied (deniedTexts), because Auth may have been switched
// on since the login. etcd then runs a call without a token as the user in the certificate's common
// name, who may lack the permission. If the session does have a token, a new one is unlikely to
// help, and is tried only after loginBackoff.
func (s *session) needsNewLogin(err error) bool {
	if s.login == nil || s.login.err != nil {
		return false
	}
	text := statusIn(err).Message()
	if slices.Contains(loginTexts, text) {
		return true
	}
	if !slices.Contains(deniedTexts, text) {
		return false
	}
	return s.login.token == "" || time.Since(s.login.at) >= loginBackoff
}
