//go:build integration

package etcd_test

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"flotilla"
	"flotilla/server/etcd/etcdtest"
)

// This file has the ways into a keyspace that only read, for TestClientsKeepTheirKeyspaceAndRights.

// quotaOf returns a quota that no other keyspace has. /metrics shows no name, so the quota tells whose figures they are.
func quotaOf(name string) int64 { return int64(1+slices.Index(tenantNames, name)) << 30 }

// alternatingNode alternates between the nodes from step to step.
func (w *bindingModel) alternatingNode() *etcdtest.Node {
	return w.cluster.Node(flotilla.NodeID(1 + len(w.history)%2))
}

// checkMetrics checks that a scrape shows the client's keyspace if that lets it in, and is refused otherwise.
func (w *bindingModel) checkMetrics(c *modelClient) {
	d, isPlain := w.plain[c.credential]
	if !isPlain {
		d = endpoint{w.cluster, w.alternatingNode().Addr, c.tls}
	}
	r := mustValue(http.NewRequest(http.MethodGet, "http://"+cmp.Or(c.host, d.addr)+"/metrics", nil))
	if c.login != "" {
		r.SetBasicAuth(c.login, passwordOf("app"))
	}
	transport := &http.Transport{DialContext: d.dialHTTP1(c.host), DisableKeepAlives: true, DisableCompression: true}
	var text string
	response, err := transport.RoundTrip(r)
	if err == nil {
		defer response.Body.Close()
		text = string(mustValue(io.ReadAll(response.Body)))
	}
	k := *w.keyspaces[c.keyspace]
	k.auth = k.auth && (c.credential == ofNobody || c.credential == ofPlainText) // as in etcd, the others need no login here
	for _, name := range tenantNames {
		shown := strings.Contains(text, fmt.Sprintln("etcd_server_quota_backend_bytes", float64(quotaOf(name))))
		if shown != (name == c.expected(k).keyspace) {
			w.must(fmt.Errorf("a client of %s with %s, host %q and login %q gets the metrics of %s: %t (%v, %.200q)",
				c.keyspace, c.credential, c.host, c.login, name, shown, err, text))
		}
	}
}

// checkBrowser opens every keyspace in the browser of keys. The path names the keyspace there, as the host name does at the etcd port.
func (w *bindingModel) checkBrowser(c *modelClient) {
	s := cmp.Or(w.plainServers[c.credential], w.alternatingNode().Server)
	for _, name := range tenantNames {
		var token string
		asClient := func(r *http.Request) {
			r.Header.Set("Keyspace-Token", token)
			if c.tls != nil && c.credential != ofNobody {
				r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{mustValue(x509.ParseCertificate(c.tls.Certificates[0].Certificate[0]))}}
			}
		}
		browser := *c
		if name != c.keyspace { // it has a password only for its own keyspace
			browser.keyspace, browser.login = name, ""
		} else if c.login != "" {
			token = browse(s, name+"/login", fmt.Sprintf(`{"name":%q,"password":%q}`, c.login, passwordOf("app")), asClient).Token
		}
		var got, want access
		if name == c.keyspace || !c.credential.namesKeyspace() {
			want = browser.expected(*w.keyspaces[name])
			want.writes = false
		}
		page := browse(s, name+"/history?key="+nameKey, "", asClient)
		if len(page.Keys) > 0 {
			got = access{keyspace: string(page.Keys[0].Value), readsAll: browse(s, name+"/keys", "", asClient).Message == ""}
		}
		if got != want {
			w.must(fmt.Errorf("a client of %s with %s and login %q browses %s: got %+v, want %+v (%s)",
				c.keyspace, c.credential, c.login, name, got, want, page.Message))
		}
	}
}
