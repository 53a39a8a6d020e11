package etcd_test

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/gorilla/websocket"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"flotilla/server/etcd"
)

// This file has the clients of TestCrossings and TestClientsKeepTheirKeyspaceAndRights. They know
// nothing of the model.

// nameKey holds the name of its keyspace, and the user app may read it.
const nameKey = "app/name"

// access is the keyspace that a client reaches, and what it may do there. The zero value is a
// refusal.
type access struct {
	keyspace         string
	writes, readsAll bool
}

// within reports whether r has nothing that limit lacks.
func (r access) within(limit access) bool {
	return r == access{} ||
		r.keyspace == limit.keyspace && (!r.writes || limit.writes) && (!r.readsAll || limit.readsAll)
}

// clientConn is a client's connection over one protocol, with the token of its last login.
type clientConn struct {
	call  func(m etcd.Method, token string, request, response proto.Message) error
	close func()
	token string
}

var (
	rangeMethod = etcd.Method{Name: pb.KV_Range_FullMethodName, Path: "/v3/kv/range"}
	putMethod   = etcd.Method{Name: pb.KV_Put_FullMethodName, Path: "/v3/kv/put"}
	loginMethod = etcd.Method{Name: pb.Auth_Authenticate_FullMethodName, Path: "/v3/auth/authenticate"}

	protocols = [...]struct {
		name    string
		connect func(t *testing.T, d endpoint, host string) *clientConn
	}{{"gRPC", grpcConn}, {"JSON", jsonConn}, {"WebSocket", webSocketConn}}
)

func grpcConn(t *testing.T, d endpoint, host string) *clientConn {
	conn := d.dial(t, host)
	return &clientConn{
		close: func() { _ = conn.Close() },
		call: func(m etcd.Method, token string, request, response proto.Message) error {
			return conn.Invoke(withToken(t.Context(), token), m.Name, request, response)
		},
	}
}

// dialHTTP1 returns a dialer that does the TLS itself, if the endpoint has any.
func (d endpoint) dialHTTP1(host string) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, _, _ string) (net.Conn, error) {
		conn, err := d.cluster.DialTCP(ctx, d.addr)
		if err != nil || d.tls == nil {
			return conn, err
		}
		conf := d.tls.Clone()
		address, _, _ := net.SplitHostPort(d.addr)
		conf.ServerName = cmp.Or(host, address)
		secure := tls.Client(conn, conf)
		// later, a reader and a writer would share its mutex, which stops simulated time
		return secure, secure.Handshake()
	}
}

func readJSON(text []byte, err error, response proto.Message) error {
	// an error has fields that no response has
	if err == nil && protojson.Unmarshal(text, response) != nil {
		return errors.New(string(text))
	}
	return err
}

func jsonConn(t *testing.T, d endpoint, host string) *clientConn {
	transport := &http.Transport{DialContext: d.dialHTTP1(host)}
	t.Cleanup(transport.CloseIdleConnections)
	return &clientConn{
		close: transport.CloseIdleConnections,
		call: func(m etcd.Method, token string, request, response proto.Message) error {
			r := mustValue(http.NewRequest(
				http.MethodPost,
				"http://"+cmp.Or(host, d.addr)+m.Path,
				bytes.NewReader(mustValue(protojson.Marshal(request))),
			))
			r.Header.Set("Authorization", token)
			answer, err := transport.RoundTrip(r)
			if err != nil {
				return err
			}
			defer answer.Body.Close()
			text, err := io.ReadAll(answer.Body)
			return readJSON(text, err, response)
		},
	}
}

// webSocketConn makes a new connection for each call.
func webSocketConn(_ *testing.T, d endpoint, host string) *clientConn {
	dialer := websocket.Dialer{NetDialContext: d.dialHTTP1(host)}
	return &clientConn{
		close: func() {},
		call: func(m etcd.Method, token string, request, response proto.Message) error {
			conn, _, err := dialer.Dial("ws://"+cmp.Or(host, d.addr)+m.Path, http.Header{"Authorization": {token}})
			if err != nil {
				return err
			}
			defer conn.Close()
			// ReadMessage has the error
			_ = conn.WriteJSON(json.RawMessage(mustValue(protojson.Marshal(request))))
			_, text, err := conn.ReadMessage()
			return readJSON(text, err, response)
		},
	}
}

// logIn gets a token for a name that stands for the user app. Like etcd's clients, it continues
// without one if Auth is off.
func (l *clientConn) logIn(name string) error {
	if name == "" {
		return nil
	}
	var response pb.AuthenticateResponse
	err := l.call(loginMethod, "", &pb.AuthenticateRequest{Name: name, Password: passwordOf("app")}, &response)
	l.token = response.Token
	if strings.Contains(fmt.Sprint(err), "authentication is not enabled") {
		return nil
	}
	return err
}

// probeAccess finds out where the connection leads, and returns the refusals that it has met.
func (l *clientConn) probeAccess() (r access, _ error) {
	var name pb.RangeResponse
	read := l.call(rangeMethod, l.token, &pb.RangeRequest{Key: []byte(nameKey)}, &name)
	if read != nil {
		return r, read
	}
	write := l.call(putMethod, l.token, &pb.PutRequest{Key: []byte("app/k")}, &pb.PutResponse{})
	readAll := l.call(rangeMethod, l.token, &pb.RangeRequest{Key: []byte("secret")}, &pb.RangeResponse{})
	return access{string(name.Kvs[0].Value), write == nil, readAll == nil}, errors.Join(write, readAll)
}
