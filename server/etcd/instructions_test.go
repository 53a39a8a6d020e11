package etcd

import (
	"net/url"
	"strings"
	"testing"
)

func TestSnippetsFitThePort(t *testing.T) {
	at := func(texts ...string) (urls []url.URL) {
		for _, text := range texts {
			scheme, host, _ := strings.Cut(text, "://")
			urls = append(urls, url.URL{Scheme: scheme, Host: host})
		}
		return urls
	}
	local := at("http://127.0.0.1:2379", "http://127.0.0.1:2380")
	container := at("http://etcd:2379")
	secure := at("https://[::1]:2379")
	for name, c := range map[string]struct {
		route        connectFacts
		want, absent []string
	}{
		"default on loopback": {
			connectFacts{keyspace: "default", endpoints: local},
			[]string{"etcdctl --endpoints http://127.0.0.1:2379,http://127.0.0.1:2380 endpoint health\n", "--etcd-servers=http://127.0.0.1:2379,"},
			[]string{"First", "any@"},
		},
		"a new tenant on loopback": {
			connectFacts{keyspace: "a", endpoints: local, isNew: true},
			[]string{" --user any@a:any put greeting hello\n", `Username: "any@a"`, "--etcd-servers=http://a.localhost:2379,http://a.localhost:2380\n"},
			[]string{"First"},
		},
		"closed in plain text": {
			connectFacts{keyspace: "a", endpoints: container, admitsAnonymous: true},
			[]string{"flotilla keyspace open a\n", "http://a.etcd:2379"},
			nil,
		},
		"open in plain text": {
			connectFacts{keyspace: "a", endpoints: container, admitsAnonymous: true, open: true},
			[]string{"any@a"},
			[]string{"First"},
		},
		"named like the node": {
			connectFacts{keyspace: "etcd", endpoints: container, admitsAnonymous: true},
			[]string{"any@etcd:any", "=http://etcd.etcd:2379\n"},
			nil,
		},
		"Auth on in plain text": {
			connectFacts{keyspace: "a", endpoints: container, admitsAnonymous: true, auth: true},
			[]string{"--user USER@a "},
			[]string{"First", "any@", "--etcd-servers"},
		},
		"Auth may be on": {
			connectFacts{keyspace: "a", endpoints: container, admitsAnonymous: true, authUnknown: true},
			[]string{"USER@a"},
			[]string{"keyspace open"},
		},
		"addresses in plain text": {
			connectFacts{
				keyspace: "a", endpoints: at("http://10.0.0.1:2379", "http://10.0.0.2:2379"),
				admitsAnonymous: true, open: true,
			},
			[]string{"--etcd-servers=http://a.etcd.internal:2379\n", "resolves to 10.0.0.1"},
			nil,
		},
		"TLS": {
			connectFacts{keyspace: "a", endpoints: secure, tls: true, open: true},
			[]string{"--keyspace a --validity 10y --out a\n", "--endpoints 'https://[::1]:2379' --cacert a/ca.crt --cert a/client.crt --key a/client.key ", "--etcd-keyfile=a/client.key"},
			[]string{"@a"},
		},
		"TLS with passwords": {
			connectFacts{keyspace: "a", endpoints: secure, tls: true, admitsAnonymous: true, auth: true},
			[]string{"USER@a"},
			nil,
		},
		"another CA": {
			connectFacts{keyspace: "a", endpoints: secure, tls: true, otherCA: true},
			[]string{"--cacert etcd-ca.crt"},
			[]string{"a/ca.crt"},
		},
		"named like the CA": {
			connectFacts{keyspace: "ca", endpoints: secure, tls: true},
			[]string{"--out ca-client\n"},
			[]string{" ca/"},
		},
		"suspended": {
			connectFacts{keyspace: "a", endpoints: local, suspended: true},
			[]string{"flotilla keyspace resume a\n"},
			nil,
		},
	} {
		var all strings.Builder
		for _, s := range c.route.snippets() {
			all.WriteString(s.Title + "\n" + s.Text + "\n" + s.Note + "\n")
		}
		const keepAlive = "}, DialKeepAliveTime: 10 * time.Second, DialKeepAliveTimeout: 5 * time.Second"
		for _, want := range append(c.want, keepAlive) {
			if !strings.Contains(all.String(), want) {
				t.Errorf("%s: %q is missing:\n%s", name, want, &all)
			}
		}
		for _, absent := range c.absent {
			if strings.Contains(all.String(), absent) {
				t.Errorf("%s: %q is wrong here:\n%s", name, absent, &all)
			}
		}
	}
}
