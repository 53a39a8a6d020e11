//go:build integration

package crossings

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"strings"

	"flotilla"
	"flotilla/internal/testutil/etcdcaller"
)

// checkMetrics checks that a scrape shows the client's keyspace if that lets it in, and is refused
// otherwise. A scrape has no name, so the quota tells whose figures they are.
func (w *crossing) checkMetrics(c *modelClient, id flotilla.NodeID) {
	_, d := w.portFor(c, id)
	r := mustValue(http.NewRequest(http.MethodGet, "http://"+cmp.Or(c.host, d.Addr)+"/metrics", nil))
	if c.login != "" {
		r.SetBasicAuth(c.login, etcdcaller.PasswordOf("app"))
	}

	transport := &http.Transport{DialContext: d.DialHTTP1(c.host), DisableKeepAlives: true, DisableCompression: true}
	var text string
	response, err := transport.RoundTrip(r)
	if err == nil {
		defer response.Body.Close()
		text = string(mustValue(io.ReadAll(response.Body)))
	}

	const quota = "\netcd_server_quota_backend_bytes"
	k := w.tenant(c.keyspace)
	// as in etcd, the others need no login here
	auth := k.auth && (c.credential == ofNobody || c.credential == ofPlainText)
	admitted := c.expected(k, auth) != etcdcaller.Access{}
	if strings.Contains(text, quota) != admitted ||
		admitted && !strings.Contains(text, fmt.Sprintln(quota, float64(k.quota))) {
		w.failf("a client of %s with %s, host %q and login %q is due its metrics: %t (%v, %.200q)",
			c.keyspace, c.credential, c.host, c.login, admitted, err, text)
	}
}

// checkBrowser opens keyspaces in the browser of keys. The path names the keyspace there, as the
// host name does at the etcd port.
func (w *crossing) checkBrowser(c *modelClient, id flotilla.NodeID, keyspaces []*tenant) {
	s, _ := w.portFor(c, id)
	for _, k := range keyspaces {
		name, token := k.name, ""
		asClient := func(r *http.Request) {
			r.Header.Set("Keyspace-Token", token)
			if cert := c.certificate(); cert != nil {
				r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{cert}}
			}
		}
		browser := *c
		if name != c.keyspace { // it has a password only for its own keyspace
			browser.keyspace, browser.login = name, ""
		} else if c.login != "" {
			token = etcdcaller.Browse(
				s,
				name+"/login",
				fmt.Sprintf(`{"name":%q,"password":%q}`, c.login, etcdcaller.PasswordOf("app")),
				asClient,
			).Token
		}

		var got, want etcdcaller.Access
		if name == c.keyspace || !c.credential.namesKeyspace() {
			want = browser.expected(k, k.auth)
			want.Writes = false
		}

		page := etcdcaller.Browse(s, name+"/history?key="+etcdcaller.NameKey, "", asClient)
		if len(page.Keys) > 0 {
			got = etcdcaller.Access{
				Keyspace: string(page.Keys[0].Value),
				ReadsAll: etcdcaller.Browse(s, name+"/keys", "", asClient).Message == "",
			}
		}
		if got != want {
			w.failf("a client of %s with %s and login %q browses %s: got %+v, want %+v (%s)",
				c.keyspace, c.credential, c.login, name, got, want, page.Message)
		}
	}
}
