package etcd_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// httpRequest returns a request such as "GET /version" to node 1.
func httpRequest(c *etcdtest.Cluster, route, body string) (*http.Request, error) {
	verb, path, _ := strings.Cut(route, " ")
	return http.NewRequest(verb, c.URL(1)+path, strings.NewReader(body))
}

func wantHTTP(t *testing.T, c *etcdtest.Cluster, r *http.Request, code int, text string) {
	t.Helper()
	response := mustValue(c.HTTPClient(nil).Do(r))
	defer response.Body.Close()
	body := string(mustValue(io.ReadAll(response.Body)))
	if response.StatusCode != code || !strings.Contains(body, text) {
		t.Errorf("%s: got %s %.300s, want %d with %s", r.URL.Path, response.Status, body, code, text)
	}
}

func TestGatewayAnswersAsEtcdDoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Server: func(c *etcd.Config) { c.Limits.RequestBytes = 1 << 10 }})
		for _, x := range []struct {
			route, body string
			code        int
			text        string
		}{
			{"GET /version", "", 200, `"etcdcluster":"3.7.0"`},
			{"GET /health", "", 200, `{"health":"true","reason":""}`},
			{"GET /livez", "", 200, "ok\n"},
			{"GET /readyz?verbose", "", 200, "[+]linearizable_read ok\n[+]serializable_read ok\n[+]data_corruption ok\n[+]non_learner ok\nok\n"},
			{"GET /readyz/non_learner?verbose", "", 200, "[+]non_learner ok\nok\n"},
			{"GET /livez/serializable_read", "", 200, "ok\n"},
			{"GET /readyz/nothing", "", 404, ""},
			{"OPTIONS /", "", 200, ""},
			{"POST /v3beta/nothing", "", 404, `"code":5`},
			{"POST /v3/kv/put", `{"key":"aw==","value":"dg==","unknown":1}`, 200, `"member_id":"1","revision":"2","raft_term":"1"}}`},
			{"POST /v3beta/kv/range", `{"key":"aw=="}`, 200, `[{"key":"aw==","create_revision":"2","mod_revision":"2","version":"1","value":"dg=="}]`},
			{"POST /v3/kv/txn", `{"compare":[{"key":"aw==","target":"VALUE","value":"dg=="}]}`, 200, `"succeeded":true`},
			{"POST /v3/kv/range", `{"key":"aw==\n"}`, 200, `"value":"dg=="`},
			{"POST /v3/cluster/member/list", "", 200, `"clientURLs":["` + c.URL(1)},
			{"POST /v3/cluster/member/list", "null", 200, `"clientURLs":["` + c.URL(1)},
			{"POST /v3/kv/lease/revoke", `{"ID":7}`, 404, `"code":5,"message":"etcdserver: requested lease not found"`},
			{"POST /v3/lease/keepalive", `{"ID":7} {"ID":"8"}`, 200, `"ID":"8"}}` + "\n"},
			{"POST /v3/lease/keepalive", `{"ID":`, 400, `{"error":{"code":3,`},
			{"POST /v3/kv/put", "", 400, `"error":"etcdserver: key is not provided"`},
			{"POST /v3/kv/put", `{"key":"!"}`, 400, `"code":3`},
			{"POST /v3/kv/put", `{"key":"` + strings.Repeat("a", 1040<<10) + `"}`, 400, "request is too large"},
			{"POST /v3/kv/txn", strings.Repeat(`{"success":[{"request_txn":`, 1000), 400, "recursion"},
			{"GET /v3/kv/put", "", 501, `"code":12`},
			{"POST /v3/nothing", "", 404, `"code":5`},
			{"POST /v3/maintenance/alarm", `{"action":"ACTIVATE","alarm":"NOSPACE","memberID":1}`, 200, "NOSPACE"},
			{"GET /health", "", 503, "ALARM NOSPACE"},
			{"GET /health?exclude=NOSPACE", "", 200, "true"},
			{"POST /v3/maintenance/status", "", 200, `"errors":["memberID:1 alarm:NOSPACE"]`},
			{"GET /readyz", "", 200, "ok"},
			{"POST /v3/maintenance/alarm", `{"action":"ACTIVATE","alarm":"CORRUPT","memberID":1}`, 200, "CORRUPT"},
			{"GET /readyz", "", 503, "[-]data_corruption failed: alarm activated: CORRUPT"},
			{"GET /readyz?exclude=data_corruption", "", 200, "ok"},
		} {
			wantHTTP(t, c, mustValue(httpRequest(c, x.route, x.body)), x.code, x.text)
		}

		for _, origin := range []string{"http://elsewhere.test", "http://default.rebound.test", "null"} {
			r := mustValue(httpRequest(c, "POST /v3/kv/range", `{"key":"aw=="}`))
			r.Host = "default.rebound.test"
			r.Header.Set("Origin", origin)
			wantHTTP(t, c, r, 403, "web pages")
		}
	})
}

// This runs on real sockets, because HTTP/1 and gRPC must share a real port, and TCP must tell that
// a client has left.
func TestGatewayStreamsBothWaysUntilTheClientLeaves(t *testing.T) {
	t.Parallel()
	c := etcdtest.Start(t, etcdtest.Options{
		Complete: true,
		Server:   func(c *etcd.Config) { c.Limits.KeyspaceStreams = 1 },
	})
	conn := c.Dial(1, "default")
	later, requests := io.Pipe()
	body := io.MultiReader(strings.NewReader(`{"create_request":{"key":"YQ=="}}`), later)
	response := mustValue(c.HTTPClient(nil).Post(c.URL(1)+"/v3/watch", "application/json", body))
	lines := bufio.NewReader(response.Body)
	expect := func(text string) {
		t.Helper()
		line := mustValue(lines.ReadString('\n'))
		if !strings.HasPrefix(line, `{"result":`) || !strings.Contains(line, text) {
			t.Fatalf("got %s, want %s", line, text)
		}
	}
	expect(`"created":true`)
	mustValue(io.WriteString(requests, `{"create_request":{"key":"aw=="}}`))
	expect(`"watch_id":"1"`)
	wantError(t, requests.Close(), nil)
	wantError(t, tryPut(t.Context(), conn, "k", "v"), nil)
	expect(`"value":"dg=="`)
	wantError(t, errOf(idleStream(t.Context(), conn)), errBusy)
	wantError(t, response.Body.Close(), nil)
	eventuallyEquals(t, nil, func() error { return errOf(idleStream(t.Context(), conn)) })
}

// This runs on real sockets, because TCP treats a connection that is closed with unread bytes
// differently.
func TestAStreamKeepsItsConnectionUnlessItsBodyIsLeftUnread(t *testing.T) {
	t.Parallel()
	c := etcdtest.Start(t, etcdtest.Options{Complete: true})
	conn := mustValue(net.Dial("tcp", c.Node(1).Addr))
	defer conn.Close()

	answers := bufio.NewReader(conn)
	keepAlive := func(body string, missing int, want string) {
		t.Helper()
		mustValue(
			fmt.Fprintf(conn, "POST /v3/lease/keepalive HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s",
				len(body)+missing, body),
		)
		response := mustValue(http.ReadResponse(answers, nil))
		text := string(mustValue(io.ReadAll(response.Body)))
		if !strings.Contains(text, want) || response.Close && missing == 0 {
			t.Fatalf("got %s, want %s; the answer closes the connection: %v", text, want, response.Close)
		}
	}
	for range 3 {
		keepAlive(`{"ID":7}`, 0, `"ID":"7"`)
	}
	keepAlive(`{"ID":7} {"ID":[]}`, 100, `"grpc_code":3,"http_code":400`)
	// the rest of the body must not be taken for a request
	wantError(t, errOf(answers.ReadByte()), io.EOF)
}
