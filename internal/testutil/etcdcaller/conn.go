package etcdcaller

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/gorilla/websocket"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

// NameKey is the key by which a client finds out which keyspace it has reached. A test stores each
// keyspace's name under this key, and allows the user "app" to read it.
const NameKey = "app/name"

// Access describes which keyspace a client reaches, and what the client may do there, as measured
// by Conn.ProbeAccess. Writes says that it may put a key under "app/". ReadsAll says that it may
// also read a key outside that prefix. The zero value means that the client is refused altogether.
type Access struct {
	Keyspace         string
	Writes, ReadsAll bool
}

// Within reports whether r grants no more than limit: r is a refusal, or it reaches the same
// keyspace and has no right that limit lacks.
func (r Access) Within(limit Access) bool {
	return r == Access{} ||
		(r.Keyspace == limit.Keyspace && (!r.Writes || limit.Writes) && (!r.ReadsAll || limit.ReadsAll))
}

// Conn is a client's connection over one protocol, with the token of its last login.
type Conn struct {
	Call  func(m Method, token string, request, response proto.Message) error
	Close func()
	Token string
}

// Method identifies a call of etcd's API. Name is its full name in gRPC, and Path its URL path at
// the JSON gateway.
type Method struct{ Name, Path string }

var (
	// RangeMethod reads keys.
	RangeMethod = Method{Name: pb.KV_Range_FullMethodName, Path: "/v3/kv/range"}
	putMethod   = Method{Name: pb.KV_Put_FullMethodName, Path: "/v3/kv/put"}
	loginMethod = Method{Name: pb.Auth_Authenticate_FullMethodName, Path: "/v3/auth/authenticate"}

	// Protocols lists the three protocols that a node's etcd port speaks. Connect opens a
	// connection to d, and presents host as the server's host name. If host is empty, it presents
	// d's address instead.
	Protocols = [...]struct {
		Name    string
		Connect func(t *testing.T, d Endpoint, host string) *Conn
	}{{"gRPC", GRPCConn}, {"JSON", jsonConn}, {"WebSocket", webSocketConn}}
)

// GRPCConn connects over gRPC.
func GRPCConn(t *testing.T, d Endpoint, host string) *Conn {
	conn := d.Dial(t, host)
	return &Conn{
		Close: func() { _ = conn.Close() },
		Call: func(m Method, token string, request, response proto.Message) error {
			return conn.Invoke(WithToken(t.Context(), token), m.Name, request, response)
		},
	}
}

// readJSON decodes a reply of the JSON gateway into response. err is the error from reading text.
func readJSON(text []byte, err error, response proto.Message) error {
	// The text of an error does not decode as a response, because it has unknown fields.
	if err == nil && protojson.Unmarshal(text, response) != nil {
		return errors.New(string(text))
	}
	return err
}

// jsonConn connects to the JSON gateway over HTTP/1.
func jsonConn(t *testing.T, d Endpoint, host string) *Conn {
	transport := &http.Transport{DialContext: d.DialHTTP1(host)}
	t.Cleanup(transport.CloseIdleConnections)
	return &Conn{
		Close: transport.CloseIdleConnections,
		Call: func(m Method, token string, request, response proto.Message) error {
			r := mustValue(http.NewRequest(
				http.MethodPost,
				"http://"+cmp.Or(host, d.Addr)+m.Path,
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

// webSocketConn returns a Conn that opens a new WebSocket for each call.
func webSocketConn(_ *testing.T, d Endpoint, host string) *Conn {
	dialer := websocket.Dialer{NetDialContext: d.DialHTTP1(host)}
	return &Conn{
		Close: func() {},
		Call: func(m Method, token string, request, response proto.Message) error {
			conn, _, err := dialer.Dial("ws://"+cmp.Or(host, d.Addr)+m.Path, http.Header{"Authorization": {token}})
			if err != nil {
				return err
			}
			defer conn.Close()
			// If this write fails, ReadMessage fails too and reports the error.
			_ = conn.WriteJSON(json.RawMessage(mustValue(protojson.Marshal(request))))
			_, text, err := conn.ReadMessage()
			return readJSON(text, err, response)
		},
	}
}

// LogIn logs in under name with the password of the user "app", and stores the token in c.Token. An
// empty name means no login. Like etcd's clients, LogIn succeeds without a token if authentication
// is disabled.
func (c *Conn) LogIn(name string) error {
	if name == "" {
		return nil
	}
	var response pb.AuthenticateResponse
	err := c.Call(loginMethod, "", &pb.AuthenticateRequest{Name: name, Password: PasswordOf("app")}, &response)
	c.Token = response.Token
	if strings.Contains(fmt.Sprint(err), "authentication is not enabled") {
		return nil
	}
	return err
}

// ProbeAccess finds out which keyspace the connection reaches and what it may do there. It reads
// NameKey, puts a key under "app/", and reads a key outside that prefix. The error joins the errors
// of those calls that were refused.
func (c *Conn) ProbeAccess() (access Access, _ error) {
	var name pb.RangeResponse
	readErr := c.Call(RangeMethod, c.Token, &pb.RangeRequest{Key: []byte(NameKey)}, &name)
	if readErr != nil {
		return access, readErr
	}
	writeErr := c.Call(putMethod, c.Token, &pb.PutRequest{Key: []byte("app/k")}, &pb.PutResponse{})
	readAllErr := c.Call(RangeMethod, c.Token, &pb.RangeRequest{Key: []byte("secret")}, &pb.RangeResponse{})
	return Access{string(name.Kvs[0].Value), writeErr == nil, readAllErr == nil}, errors.Join(writeErr, readAllErr)
}
