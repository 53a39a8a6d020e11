package etcd

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"flotilla/quictransport/pki"
)

// The status page on the node's HTTP port can browse the keys of a keyspace. These errors say why
// it refuses to show keys to a caller.
var (
	errNotLocal = status.Error(codes.PermissionDenied,
		"flotilla: this node's etcd port serves only its own machine, so keys are shown only there: open this page as localhost, without a proxy")
	errNotPrivate = status.Error(codes.PermissionDenied,
		"flotilla: this node's etcd port needs TLS, so keys are not shown over plain HTTP from another machine: start the node with --http-tls")
	errNoCallerCertificate = status.Error(codes.PermissionDenied,
		"flotilla: this node's etcd port needs a client certificate, and so do keys here: start the node with --http-tls and give "+
			"the browser a certificate of `flotilla cert client`, or allow logins with --etcd-passwords")
)

// httpCaller is a caller of the node's HTTP port, as the etcd port would see it.
//
// The status page must show no key that its caller could not read at the etcd port. So it has no
// access rules of its own. admitHTTPCaller makes up a connection to the etcd port, which has the
// HTTP caller's address and certificate. invoke then runs etcd's methods on that connection, with
// the request and the response in memory.
type httpCaller struct {
	ctx             context.Context
	server          *Server
	conn            *conn
	keyspace, token string
}

// admitHTTPCaller admits the sender of r as if it had dialled the etcd port with a keyspace in the
// path. Its calls then take the same path as all others, with the same checks and limits.
//
// The sender is identified by the certificate that it has presented to the HTTP port, and by the
// token of an etcd login. The bearer token that protects the HTTP port gives no access to keys.
// Call conn.disconnect on the result when done.
func (s *Server) admitHTTPCaller(ctx context.Context, r *http.Request, keyspace string) (*httpCaller, error) {
	peer, _ := netip.ParseAddrPort(r.RemoteAddr) // an unknown address is not on loopback
	raw := remoteConn{peer: net.TCPAddrFromAddrPort(peer)}
	l := s.listener
	c := &conn{Conn: raw, raw: raw, listener: l, usage: connUsage(&s.cfg), sentAway: make(chan struct{})}
	c.ctx, c.disconnect = context.WithCancel(ctx)
	local := peer.Addr().IsLoopback() && isDirect(r)
	if err := l.admitHTTPConn(c, r, local); err != nil {
		if isRefusal(err) {
			c.auditRefusal(errors.New(status.Convert(err).Message()))
		}
		c.disconnect()
		return nil, err
	}
	return &httpCaller{ctx: c.ctx, server: s, conn: c, keyspace: keyspace, token: r.Header.Get(tokenHeader)}, nil
}

// admitHTTPConn identifies the sender of r, and counts its made-up connection c against the limits.
// local says that the sender is on this machine. Errors are gRPC statuses.
func (l *listener) admitHTTPConn(c *conn, r *http.Request, local bool) error {
	if err := l.identifyHTTPCaller(c, r, local); err != nil {
		return err
	}
	l.mu.Lock()
	err := l.admit(c)
	l.mu.Unlock()
	if err != nil {
		return exhausted(err.Error())
	}
	// identifyHTTPCaller may also reject the caller without an error, by setting c.refusal.
	if c.refusal != nil {
		return status.Error(codes.PermissionDenied, "flotilla: "+c.refusal.Error())
	}
	return nil
}

// identifyHTTPCaller sets the identity and rights of c for a caller of the HTTP port, as
// authenticateConn does for a real connection. local says that the caller is on this machine. The
// rules follow the mode of the etcd port:
//
//   - UnsafePlain has no TLS, and serves anyone as an anonymous caller.
//   - Plain has no TLS, and gives all rights to the callers on this machine.
//   - Otherwise the port needs TLS and a client certificate. With Passwords, a caller without a
//     certificate is let in as anonymous, and may log in.
func (l *listener) identifyHTTPCaller(c *conn, r *http.Request, local bool) error {
	switch {
	// The caller stays anonymous, as it would at the etcd port.
	case l.cfg.UnsafePlain:
	case l.cfg.Plain && !local:
		return errNotLocal
	case l.cfg.Plain:
		c.credential.kind, c.rights = plainLoopback, pki.AllRights()
	case r.TLS == nil && !local:
		return errNotPrivate
	case r.TLS == nil || len(r.TLS.PeerCertificates) == 0:
		if !l.cfg.Passwords {
			return errNoCallerCertificate
		}
	default:
		// Verify the certificate that the HTTP port has received, as a handshake at the etcd
		// port would.
		conf, err := l.configFor(&tls.ClientHelloInfo{}, c)
		if err == nil {
			err = conf.VerifyConnection(*r.TLS)
		}
		if err != nil {
			return status.Error(codes.PermissionDenied, "flotilla: "+err.Error())
		}
		l.authorize(c.ctx, c, r.TLS.PeerCertificates)
	}
	return nil
}

// isDirect reports whether r was addressed to loopback and shows no sign of a proxy. A connection
// from loopback does not prove that the caller is local. A proxy on this machine may bring callers
// from anywhere. And a foreign web page in a local browser can reach this port if its host name
// resolves to loopback (DNS rebinding), but its requests then carry that foreign name.
func isDirect(r *http.Request) bool {
	for _, name := range []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Real-Ip", "Via"} {
		if r.Header.Get(name) != "" {
			return false
		}
	}
	host := hostOf(r.Host)
	addr, _ := netip.ParseAddr(host)
	return host == "localhost" || addr.IsLoopback()
}

// invoke calls the unary gRPC method with the given full name as the caller, and decodes its answer
// into response.
func (caller *httpCaller) invoke(name string, request, response proto.Message) error {
	message, err := proto.Marshal(request)
	if err != nil {
		return err
	}

	c := caller.newCall()
	c.transport = &memoryTransport{request: message, response: response}
	return c.serve(caller.server.methods[name])
}

func (caller *httpCaller) newCall() *call {
	return &call{
		ctx:          caller.ctx,
		server:       caller.server,
		conn:         caller.conn,
		pathKeyspace: caller.keyspace,
		token:        caller.token,
	}
}

// memoryTransport is the transport of a call that has one request and one response, both in memory.
type memoryTransport struct {
	request  []byte
	response proto.Message
	received bool
}

// recv returns the request once, and then io.EOF. admit reserves the memory for the request, of
// which the server holds requestCopies copies.
func (t *memoryTransport) recv(_ int, admit admitFunc) ([]byte, error) {
	if t.received {
		return nil, io.EOF
	}
	t.received = true
	return t.request, admit(len(t.request), int64(len(t.request))*requestCopies)
}

func (t *memoryTransport) send(message encoded, released func()) error {
	if released != nil {
		defer released()
	}
	return decode(bytes.Join(message, nil), t.response)
}

// remoteConn stands in for a connection of the node's HTTP port. The etcd server only asks it for
// the remote address, and closes it.
type remoteConn struct {
	net.Conn
	peer net.Addr
}

func (c remoteConn) RemoteAddr() net.Addr { return c.peer }
func (remoteConn) Close() error           { return nil }
