package source

import (
	"context"
	"errors"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// login is the outcome of one Authenticate. It belongs to a connection, because each member of etcd
// expires simple tokens on its own, and forgets them when it restarts.
type login struct {
	token string // empty while Auth is off
	err   error  // the refusal of the password
	at    time.Time
}

// logIn gives s the connection's login. It logs in first if the connection has none, if s already
// has that login (so its token was just refused), or if the password was refused at least
// loginBackoff ago. So calls that are refused together log in only once. The caller holds
// connection.handshakeMu.
func (s *session) logIn(ctx context.Context) error {
	c := s.conn
	if c.secrets.user == "" {
		return nil
	}
	if l := c.login; l == nil || l == s.login || l.err != nil && time.Since(l.at) >= loginBackoff {
		var response pb.AuthenticateResponse
		request := &pb.AuthenticateRequest{Name: c.secrets.user, Password: c.secrets.password}
		err := s.anonymous().within(lastTimeout).call(ctx, pb.Auth_Authenticate_FullMethodName, request, &response)
		// Go on without a token if Auth is off. That includes kine, which identifyServer refuses
		// with a better message.
		if errors.Is(err, rpctypes.ErrGRPCAuthNotEnabled) || KindOf(err) == Unsupported {
			err = nil
		}
		if err != nil && KindOf(err) != Credentials {
			return err
		}
		c.login = &login{token: response.Token, err: err, at: time.Now()}
	}
	s.login = c.login
	return s.login.err
}

// needsNewLogin reports whether a new token may cure err. That includes a denied permission: once
// Auth is switched on, etcd runs a call without a token as the user in the certificate's
// common name.
func (s *session) needsNewLogin(err error) bool {
	if s.login == nil || s.login.err != nil {
		return false
	}
	text := statusIn(err).Message()
	return slices.Contains(loginTexts, text) ||
		slices.Contains(deniedTexts, text) && (s.login.token == "" || time.Since(s.login.at) >= loginBackoff)
}
