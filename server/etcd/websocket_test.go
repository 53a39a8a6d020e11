package etcd_test

import (
	"encoding/json"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/gorilla/websocket"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/server/etcd/etcdtest"
)

// This runs on real sockets, because a WebSocket takes over its TCP connection.
func TestGatewayServesWebSockets(t *testing.T) {
	t.Parallel()
	c := etcdtest.Start(t, etcdtest.Options{Complete: true})
	dial := func(path string, header http.Header) (*websocket.Conn, error) {
		conn, _, err := new(websocket.Dialer).Dial("ws://"+c.Node(1).Addr+path, header)
		return conn, err
	}
	expect := func(conn *websocket.Conn, want string) {
		t.Helper()
		if _, text, err := conn.ReadMessage(); !json.Valid(text) || !strings.Contains(string(text), want) {
			t.Fatalf("got %.200s, %v; want one message with %.200s", text, err, want)
		}
	}
	begin := func(path, request string) *websocket.Conn {
		conn := mustValue(dial(path, nil))
		t.Cleanup(func() { _ = conn.Close() })
		wantError(t, conn.WriteMessage(websocket.TextMessage, []byte(request)), nil)
		return conn
	}
	watch := begin("/v3/watch", `{"create_request":{"key":"YQ=="}}`)
	value := strings.Repeat("dnZ2", 100<<10)
	expect(watch, `"created":true`)
	wantError(t, watch.WriteMessage(websocket.TextMessage, []byte(`{"create_request":{"key":"aw=="}}`)), nil)
	expect(watch, `"watch_id":"1"`)
	put := begin("/v3/kv/put", `{"key":"aw==","value":"`+value+`"}`)
	expect(put, `"revision":"2"`)
	if _, _, err := put.ReadMessage(); !websocket.IsCloseError(err, websocket.CloseNormalClosure) {
		t.Errorf("after the answer: %v", err)
	}

	expect(watch, value)
	expect(begin("/v3/kv/range", `{"key":"aw=="}`), value)
	expect(begin("/v3/kv/put", `{}`), "key is not provided")
	expect(begin("/v3/kv/put", `{"key":"`+strings.Repeat("!", 100)+`"}`), `"code":3`)
	wantError(t, errOf(dial("/v3/watch", http.Header{"Origin": {"http://page.test"}})), websocket.ErrBadHandshake)
	wantError(t, mustValue(dial("/v3/watch", http.Header{"Origin": {c.URL(1)}})).Close(), nil)

	// Clients that leave a watch or the wait for a lock hold nothing afterwards.
	expect(begin("/v3/lock/lock", `{"name":"bA=="}`), `"key"`)
	eventuallyEquals(t, nil, func() error { return equal(c.Node(1).Server.InFlight(), 1) })
	waiting := begin("/v3/lock/lock", `{"name":"bA=="}`)
	eventuallyEquals(t, nil, func() error { return equal(c.Node(1).Server.InFlight() > 1, true) })
	wantError(t, waiting.Close(), nil)
	wantError(t, watch.Close(), nil)
	eventuallyEquals(t, nil, func() error { return equal(c.Node(1).Server.InFlight(), 0) })
}

func TestAWebSocketNeedsATokenAsAnyCallDoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		ctx, auth := t.Context(), pb.NewAuthClient(c.Dial(1, "default"))
		mustValue(auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: "secret"}))
		mustValue(auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}))
		mustValue(auth.AuthEnable(ctx, &pb.AuthEnableRequest{}))
		token := mustValue(auth.Authenticate(ctx, &pb.AuthenticateRequest{Name: "root", Password: "secret"})).Token
		dial := func(_, addr string) (net.Conn, error) { return c.DialTCP(ctx, addr) }
		for want, protocols := range map[string][]string{
			`"revision":"2"`:     {"Bearer", token},
			"invalid auth token": {"Bearer", "x.1"},
			"user name is empty": nil,
		} {
			conn, _, err := (&websocket.Dialer{
				Subprotocols: protocols,
				NetDial:      dial,
			}).Dial("ws://"+c.Node(1).Addr+"/v3/kv/put", nil)
			wantError(t, err, nil)
			wantError(t, conn.WriteMessage(websocket.TextMessage, []byte(`{"key":"aw=="}`)), nil)
			if _, text, err := conn.ReadMessage(); !strings.Contains(string(text), want) {
				t.Errorf("got %s, %v; want %s", text, err, want)
			}
			wantError(t, conn.Close(), nil)
		}
	})
}
