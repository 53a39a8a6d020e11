package etcd

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"

	"flotilla/integration/etcd/rig"
)

// web keeps no connection, since servers restart.
var web = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: rig.Patience}

func request(ctx context.Context, m *rig.Member, method, path, body string) (*http.Response, error) {
	q, err := http.NewRequestWithContext(ctx, method, "http://"+m.Addr+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	return web.Do(q)
}

// webAnswer is what a client of the gateway looks at.
type webAnswer struct {
	Status      int
	ContentType string
	Body        any
}

// blurJSON replaces the values that differ between any two servers. They must be strings all the same.
func blurJSON(v any) any {
	switch v := v.(type) {
	case []any:
		for _, element := range v {
			blurJSON(element)
		}
	case map[string]any:
		if text, ok := v["error"].(string); ok && v["message"] == text { // a keyspace adds it for clients written for etcd 3.5
			delete(v, "error")
		}
		blurred := []string{"cluster_id", "member_id", "raft_term"}
		if v["grantedTTL"] != nil {
			blurred = append(blurred, "TTL")
		}
		for _, name := range blurred {
			if _, ok := v[name].(string); ok {
				v[name] = "blurred"
			}
		}
		for _, field := range v {
			blurJSON(field)
		}
	}
	return v
}

func (p *pair) fetch(s *side, method, path, body string) webAnswer {
	p.t.Helper()
	r, err := request(p.t.Context(), s.Members[0], method, path, body)
	must(p.t, err)
	defer r.Body.Close()
	raw, err := io.ReadAll(r.Body)
	must(p.t, err)
	a := webAnswer{Status: r.StatusCode, ContentType: r.Header.Get("Content-Type")}
	if json.Unmarshal(raw, &a.Body) != nil {
		a.Body = string(raw)
	}
	blurJSON(a.Body)
	return a
}

// post compares a call of the gateway.
func (p *pair) post(path, body string) {
	p.t.Helper()
	p.same(path+" "+body, p.fetch(p.etcd, http.MethodPost, path, body), p.fetch(p.subject, http.MethodPost, path, body))
}

// postStream opens a streamed call of the gateway. Each call of the result compares the next message.
func (p *pair) postStream(path, body string) (next func()) {
	var streams [2]*json.Decoder
	for i, s := range p.sides() {
		r, err := request(p.t.Context(), s.Members[0], http.MethodPost, path, body)
		must(p.t, err)
		p.t.Cleanup(func() { _ = r.Body.Close() })
		streams[i] = json.NewDecoder(r.Body)
	}
	return func() {
		p.t.Helper()
		var want, got any
		must(p.t, streams[0].Decode(&want))
		must(p.t, streams[1].Decode(&got))
		p.same(path+" "+body, blurJSON(want), blurJSON(got))
	}
}

// TestGatewaySameAsEtcd sends JSON as Patroni and APISIX write it. In base64, L3Mv is "/s/", L3Mw its end, and L3MvbA== "/s/l".
func TestGatewaySameAsEtcd(t *testing.T) {
	t.Parallel()
	p := startPair(t)
	p.post("/v3/kv/range", `{"key":"L3Mv","range_end":"L3Mw","serializable":true}`)
	next := p.postStream("/v3/watch", `{"create_request":{"key":"L3Mv","range_end":"L3Mw","start_revision":2,"filters":[],"prev_kv":true}}`)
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
	p.post("/v3/kv/range", `{"key":"L3Mv","range_end":"L3Mw","limit":0,"sort_order":0,"sort_target":"KEY","keys_only":false}`)
	p.post("/v3beta/kv/range", `{"key":"L3Mv"}`)
	p.post("/v3/kv/deleterange", `{"key":"L3Mv","range_end":"L3Mw","prev_kv":true}`)
	next()
	p.post("/v3/kv/compaction", `{"revision":"4"}`)
	p.post("/v3/kv/range", `{"key":"L3Mv","revision":2}`)
	compacted := p.postStream("/v3/watch", `{"create_request":{"key":"L3Mv","range_end":"L3Mw","start_revision":"2"}}`)
	compacted()
	compacted()
	p.postStream("/v3/watch", `{"create_request":{"key":"L3Mw","range_end":"L3Mv"}}`)()
	p.post("/v3/auth/authenticate", `{"name":"patroni","password":"none"}`)
	p.post("/v3/maintenance/alarm", `{}`)
	p.post("/v3/lease/grant", `{"TTL":3000,"ID":9}`)
	p.post("/v3/lock/lock", `{"name":"bWU=","lease":9}`)
	p.post("/v3/election/leader", `{"name":"bWU="}`)
	p.post("/v3/lock/unlock", `{"key":"bWUvOQ=="}`)
	p.post("/v3/election/leader", `{"name":"bWU="}`)
	p.post("/v3/lease/grant", `{"TTL":0,"ID":10}`)
	p.same("/health", p.fetch(p.etcd, "GET", "/health", "").Body, p.fetch(p.subject, "GET", "/health", "").Body)
	for _, q := range [][3]string{{"POST", "/v3/kv/put", `{"key":`}, {"POST", "/v3/kv/put", `{"key":"!"}`}, {"POST", "/v3/kv/none", `{}`}, {"GET", "/v3/kv/put", ``}} {
		p.same(q, p.fetch(p.etcd, q[0], q[1], q[2]).Status, p.fetch(p.subject, q[0], q[1], q[2]).Status)
	}
	p.checkDiscovery()
}

// checkDiscovery follows Patroni's first steps: the version chooses the paths, and the members' URLs replace the configured ones.
func (p *pair) checkDiscovery() {
	field := func(object any, name string) any { m, _ := object.(map[string]any); return m[name] }
	p.same("/version", field(p.fetch(p.etcd, "GET", "/version", "").Body, "etcdcluster"), field(p.fetch(p.subject, "GET", "/version", "").Body, "etcdcluster"))
	members, _ := field(p.fetch(p.subject, "POST", "/v3/cluster/member/list", "{}").Body, "members").([]any)
	if len(members) != 1 {
		p.t.Fatalf("members: %v", members)
	}
	p.same("clientURLs", []any{"http://" + p.subject.Members[0].Addr}, field(members[0], "clientURLs"))
}
