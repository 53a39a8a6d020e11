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

// NameKey holds the name of its keyspace, and the user app may read it.
const NameKey = "app/name"

// Access is the keyspace that a client reaches, and what it may do there. The zero value is a
// refusal.
type Access struct {
	Keyspace         string
	Writes, ReadsAll bool
}

// Within reports whether r has nothing that limit lacks.
func (r Access) Within(limit Access) bool {
	return r == Access{} ||
		r.Keyspace == limit.Keyspace && (!r.Writes || limit.Writes) && (!r.ReadsAll || limit.ReadsAll)
}

// Conn is a client's connection over one protocol, with the token of its last login.
type Conn struct {
	Call  func(m Method, token string, request, response proto.Message) error
	Close func()
	Token string
}

// Method names a call for gRPC, and for the JSON gateway.
type Method struct{ Name, Path string }

var (
	// RangeMethod reads keys.
	RangeMethod = Method{Name: pb.KV_Range_FullMethodName, Path: "/v3/kv/range"}
	putMethod   = Method{Name: pb.KV_Put_FullMethodName, Path: "/v3/kv/put"}
	loginMethod = Method{Name: pb.Auth_Authenticate_FullMethodName, Path: "/v3/auth/authenticate"}

	// Protocols are the three ways to the etcd port. An empty host stands for the address.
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

// webSocketConn makes a new connection for each call.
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
			// ReadMessage has the error
			_ = conn.WriteJSON(json.RawMessage(mustValue(protojson.Marshal(request))))
			_, text, err := conn.ReadMessage()
			return readJSON(text, err, response)
		},
	}
}

// LogIn gets a token for a name that stands for the user app. Like etcd's clients, it continues
// without one if Auth is off.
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

// ProbeAccess finds out where the connection leads, and returns the refusals that it has met.
func (c *Conn) ProbeAccess() (r Access, _ error) {
	var name pb.RangeResponse
	read := c.Call(RangeMethod, c.Token, &pb.RangeRequest{Key: []byte(NameKey)}, &name)
	if read != nil {
		return r, read
	}
	write := c.Call(putMethod, c.Token, &pb.PutRequest{Key: []byte("app/k")}, &pb.PutResponse{})
	readAll := c.Call(RangeMethod, c.Token, &pb.RangeRequest{Key: []byte("secret")}, &pb.RangeResponse{})
	return Access{string(name.Kvs[0].Value), write == nil, readAll == nil}, errors.Join(write, readAll)
}
