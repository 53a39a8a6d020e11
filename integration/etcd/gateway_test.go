package etcd

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
)

// web keeps no connection, since servers restart.
var web = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: rig.Timeout}

func request(ctx context.Context, m *rig.Member, method, path, body string) (*http.Response, error) {
	q, err := http.NewRequestWithContext(ctx, method, "http://"+m.Addr+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	return web.Do(q)
}

// httpConn is one connection to the gateway. Go's client is no use for telling whether a server
// keeps connections: on a busy machine it gives some up by itself.
type httpConn struct {
	net.Conn
	answers *bufio.Reader
}

func (s *side) dialHTTP(t *testing.T) *httpConn {
	conn, err := net.Dial("tcp", s.node.Addr)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	must(t, conn.SetDeadline(time.Now().Add(rig.Timeout)))
	return &httpConn{conn, bufio.NewReader(conn)}
}

// send makes a request on conn with the caller's token, and reads the head of the answer.
func (p *pair) send(s *side, conn *httpConn, method, path, body string) (*http.Response, error) {
	q, err := http.NewRequest(method, "http://"+s.node.Addr+path, strings.NewReader(body))
	must(p.t, err)
	if token := s.tokens[p.caller]; token != "" {
		q.Header.Set("Authorization", token)
	}
	if err := errors.Join(conn.SetDeadline(time.Now().Add(rig.Timeout)), q.Write(conn)); err != nil {
		return nil, err
	}
	return http.ReadResponse(conn.answers, q)
}

// httpResponse is what a client of the gateway sees.
type httpResponse struct {
	Status          int
	Header, Trailer http.Header
	Body            any
	// NewConnection says that the last answer has ended its connection, and Closes that this one
	// announces the end.
	NewConnection, Closes bool
}

// headOf describes an answer without its body. It leaves out the headers that depend on the time
// and on the length of ids, those of CORS, which etcd allows and a keyspace refuses, and the
// content type of the call that etcd's gateway makes inside.
func headOf(r *http.Response) httpResponse {
	header := r.Header.Clone()
	maps.DeleteFunc(header, func(name string, _ []string) bool {
		return strings.HasPrefix(name, "Access-Control-") ||
			slices.Contains(
				[]string{"Date", "Content-Length", "X-Content-Type-Options", "Grpc-Metadata-Content-Type"},
				name,
			)
	})
	return httpResponse{Status: r.StatusCode, Header: header, Trailer: r.Trailer, Closes: r.Close}
}

// readResponse reads r to its end.
func (s *side) readResponse(r *http.Response) (httpResponse, error) {
	defer r.Body.Close()
	raw, err := io.ReadAll(r.Body)
	a := headOf(r)
	if json.Unmarshal(raw, &a.Body) != nil {
		a.Body = string(raw)
	}
	s.normalizeJSON(a.Body)
	return a, err
}

// normalizeJSON replaces the values that differ between any two servers. They must still be
// strings.
func (s *side) normalizeJSON(v any) any {
	switch v := v.(type) {
	case []any:
		for _, element := range v {
			s.normalizeJSON(element)
		}
	case map[string]any:
		// a keyspace adds it for clients written for etcd 3.5
		if text, ok := v["error"].(string); ok && v["message"] == text {
			delete(v, "error")
		}
		// and these to the error of a stream
		if v["grpc_code"] != nil && v["grpc_code"] == v["code"] {
			maps.DeleteFunc(v, func(name string, _ any) bool {
				return name == "grpc_code" || strings.HasPrefix(name, "http_")
			})
		}
		if token, ok := v["token"].(string); ok {
			v["token"] = s.recordToken(token)
		}
		for _, name := range []string{"keys", "leases"} {
			set, _ := v[name].([]any)
			slices.SortFunc(set, func(a, b any) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
		}
		normalized := []string{"cluster_id", "member_id", "raft_term"}
		if v["grantedTTL"] != nil {
			normalized = append(normalized, "TTL")
		}
		for _, name := range normalized {
			if _, ok := v[name].(string); ok {
				v[name] = "blurred"
			}
		}
		for _, field := range v {
			s.normalizeJSON(field)
		}
	}
	return v
}

func (p *pair) fetch(s *side, method, path, body string) httpResponse {
	p.t.Helper()
	if s.web == nil {
		s.web = s.dialHTTP(p.t)
	}
	r, err := p.send(s, s.web, method, path, body)
	newConnection := err != nil
	if newConnection {
		s.web = s.dialHTTP(p.t)
		r, err = p.send(s, s.web, method, path, body)
	}
	must(p.t, err)
	a, err := s.readResponse(r)
	must(p.t, err)
	a.NewConnection = newConnection
	return a
}

// post compares a call of the gateway, and returns etcd's answer.
func (p *pair) post(path, body string) httpResponse {
	p.t.Helper()
	want := p.fetch(p.etcd, http.MethodPost, path, body)
	if p.release == etcd35 {
		addChallengeOf36(want)
	}
	p.wantSame(path+" "+body, want, p.fetch(p.subject, http.MethodPost, path, body))
	return want
}

// postStream opens a streamed call of the gateway and compares its head. Each call of next compares
// a message.
func (p *pair) postStream(path, body string) (next, leave func()) {
	p.t.Helper()
	var answers [2]*http.Response
	var streams [2]*json.Decoder
	conns := [2]*httpConn{p.etcd.dialHTTP(p.t), p.subject.dialHTTP(p.t)}
	for i, s := range p.sides() {
		r, err := p.send(s, conns[i], http.MethodPost, path, body)
		must(p.t, err)
		answers[i], streams[i] = r, json.NewDecoder(r.Body)
	}

	leave = func() { _, _ = conns[0].Close(), conns[1].Close() }
	p.wantSame(path+" "+body, headOf(answers[0]), headOf(answers[1]))
	return func() {
		p.t.Helper()
		var want, got any
		must(p.t, streams[0].Decode(&want))
		must(p.t, streams[1].Decode(&got))
		p.wantSame(path+" "+body, p.etcd.normalizeJSON(want), p.subject.normalizeJSON(got))
	}, leave
}

// TestGatewaySameAsEtcd sends JSON as Patroni and APISIX write it. In base64, L3Mv is "/s/", L3Mw
// its end, and L3MvbA== "/s/l".
func TestGatewaySameAsEtcd(t *testing.T) { besideEachRelease(t, compareGateway) }

func compareGateway(t *testing.T, r release) {
	p := startPair(t, r)
	p.post("/v3/kv/range", `{"key":"L3Mv","range_end":"L3Mw","serializable":true}`)
	next, _ := p.postStream(
		"/v3/watch",
		`{"create_request":{"key":"L3Mv","range_end":"L3Mw","start_revision":2,"filters":[],"prev_kv":true}}`,
	)
	next()
	p.post("/v3/lease/grant", `{"TTL":3000,"ID":7}`)
	const lead = `{"compare":[{"key":"L3MvbA==","target":"VALUE","value":"bWU="}],
		"success":[{"request_put":{"key":"L3MvbA==","value":"bWU=","lease":"7"}}],
		"failure":[{"request_txn":{"compare":[{"key":"L3MvbA==","target":"CREATE","create_revision":0}],
			"success":[{"request_put":{"key":"L3MvbA==","value":"bWU=","lease":"7"}}]}}]}`
	for range 2 {
		p.post("/v3/kv/txn", lead)
		next()
	}

	for _, id := range []string{`"7"`, `8`} {
		p.post("/v3/lease/keepalive", `{"ID":`+id+`}`)
		p.post("/v3/lease/timetolive", `{"ID":`+id+`}`)
		p.post("/v3/kv/lease/timetolive", `{"ID":`+id+`,"keys":true}`)
		p.post("/v3/lease/leases", `{}`)
		p.post("/v3/kv/lease/leases", ``)
		p.post("/v3/kv/lease/revoke", `{"ID":`+id+`}`)
	}

	next()
	p.post("/v3/kv/put", `{"key":"L3MvbA==","value":"bWU=","lease":"7"}`)
	p.post("/v3/kv/put", `{"key":"L3Mv","value":"aW5pdF9kaXI=","lease":0,"prev_kv":null,"unknown":1}`)
	next()
	p.post(
		"/v3/kv/range",
		`{"key":"L3Mv","range_end":"L3Mw","limit":0,"sort_order":0,"sort_target":"KEY","keys_only":false}`,
	)
	p.post("/v3beta/kv/range", `{"key":"L3Mv"}`)
	p.post("/v3/kv/deleterange", `{"key":"L3Mv","range_end":"L3Mw","prev_kv":true}`)
	next()
	p.post("/v3/kv/compaction", `{"revision":"4"}`)
	p.post("/v3/kv/range", `{"key":"L3Mv","revision":2}`)
	compacted, _ := p.postStream(
		"/v3/watch", `{"create_request":{"key":"L3Mv","range_end":"L3Mw","start_revision":"2"}}`,
	)
	compacted()
	compacted()
	refused, _ := p.postStream("/v3/watch", `{"create_request":{"key":"L3Mw","range_end":"L3Mv"}}`)
	refused()
	// a keyspace without users gives everybody a token
	p.post("/v3/auth/user/add", `{"name":"patroni","options":{"no_password":true}}`)
	p.post("/v3/auth/authenticate", `{"name":"patroni","password":"none"}`)
	p.post("/v3/maintenance/alarm", `{}`)
	p.post("/v3/lease/grant", `{"TTL":3000,"ID":9}`)
	p.post("/v3/lock/lock", `{"name":"bWU=","lease":9}`)
	p.post("/v3/election/leader", `{"name":"bWU="}`)
	p.post("/v3/lock/unlock", `{"key":"bWUvOQ=="}`)
	p.post("/v3/election/leader", `{"name":"bWU="}`)
	p.post("/v3/lease/grant", `{"TTL":0,"ID":10}`)
	p.wantSame("/health", p.fetch(p.etcd, "GET", "/health", "").Body, p.fetch(p.subject, "GET", "/health", "").Body)
	for _, q := range [][3]string{
		{"POST", "/v3/kv/put", `{"key":`},
		{"POST", "/v3/kv/put", `{"key":"!"}`},
		{"POST", "/v3/kv/none", `{}`},
	} {
		p.wantSame(q, p.fetch(p.etcd, q[0], q[1], q[2]).Status, p.fetch(p.subject, q[0], q[1], q[2]).Status)
	}
	p.checkDiscovery()
}

// checkDiscovery follows Patroni's first steps: the version chooses the paths, and the members'
// URLs replace the configured ones.
func (p *pair) checkDiscovery() {
	field := func(object any, name string) any {
		m, _ := object.(map[string]any)
		return m[name]
	}
	p.wantSame("/version", "3.7.0", field(p.fetch(p.subject, "GET", "/version", "").Body, "etcdcluster"))
	members, _ := field(p.fetch(p.subject, "POST", "/v3/cluster/member/list", "{}").Body, "members").([]any)
	if len(members) != 1 {
		p.t.Fatalf("members: %v", members)
	}
	p.wantSame("clientURLs", []any{"http://" + p.subject.Members[0].Addr}, field(members[0], "clientURLs"))
}
