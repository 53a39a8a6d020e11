//go:build e2e && upgrade

package integration

import (
	"bufio"
	"net/http"
	"strings"
	"testing"
)

// The upgraded node has no replica of the keyspace, so replicas that know nothing of Auth answer
// all that it asks.
func TestAuthBesideOlderNodes(t *testing.T) {
	c := startOlderKeyspaceCluster(t, 4)
	k := c.keyspaceWithout(t, 1)
	c.stopAndIdentify(t, 1)
	c.nodes[0].bin = c.bin
	c.startNode(t, 1)
	c.etcd(t, 1, k, "kv/put", fields{"key": []byte("k")})
	for _, x := range [][3]string{
		{"auth/status", `{}`, `"authRevision":"1"`},
		{"auth/authenticate", `{"name":"app","password":"anything"}`, `"token"`},
		{"auth/user/list", `{}`, `"revision":"2"`},
		{"auth/user/get", `{"name":"app"}`, "user name not found"},
		{"auth/user/add", `{"name":"app","password":"anything"}`, "need every node upgraded"},
		{"auth/enable", `{}`, "root user does not exist"},
		{"watch", `{"create_request":{"key":"aw=="}}`, `"created":true}`},
		{"lease/grant", `{"ID":7,"TTL":60}`, `"ID":"7"`},
		{"lease/keepalive", `{"ID":7}`, `"TTL":"60"`},
		{"lease/timetolive", `{"ID":7}`, `"grantedTTL":"60"`},
		{"lock/lock", `{"name":"bA==","lease":7}`, `"key"`},
		{"maintenance/status", `{}`, `"dbSize"`},
		{"maintenance/hashkv", `{}`, `"hash"`},
		{"maintenance/defragment", `{}`, `{}`},
		{"maintenance/snapshot", `{}`, `"blob"`},
	} {
		r, err := http.NewRequestWithContext(
			t.Context(),
			http.MethodPost,
			"http://"+c.nodes[0].etcd+"/v3/"+x[0],
			strings.NewReader(x[1]),
		)
		must(t, err)
		r.Host, r.Close = k.name+".localhost", true
		response, err := (&http.Client{Timeout: waitTimeout, Transport: &http.Transport{}}).Do(r)
		if err != nil {
			t.Fatalf("%s: %v", x[0], err)
		}
		got, _ := bufio.NewReader(response.Body).ReadString('\n')
		if response.Body.Close() != nil || !strings.Contains(got, x[2]) {
			t.Errorf("%s: got %.300s, want %s", x[0], got, x[2])
		}
	}
}
