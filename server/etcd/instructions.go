package etcd

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/clientping"
	"flotilla/internal/util/textutil"
)

// This file writes the commands and code snippets with which a client connects to a keyspace.
// `keyspace create`, `keyspace show` and the keyspace's status page show them.
//
// A client can choose its keyspace by its certificate, by the host name that it dials, or by
// logging in as USER@KEYSPACE (selection.go, hostname.go). The snippets use a certificate or a
// login wherever possible, because neither needs DNS. "Auth on" means that the keyspace checks
// users and passwords, and an "open" keyspace admits callers without a certificate even with
// Auth off.

// maxListedEndpoints keeps the lines short in a large cluster. Any node serves any keyspace.
const maxListedEndpoints = 3

// connectFacts has the facts that decide how a client reaches one keyspace at this node's etcd
// port.
type connectFacts struct {
	keyspace string
	// endpoints are client URLs with the scheme of this port. There is at least one.
	endpoints []url.URL
	// tls is true if the port has TLS. admitsAnonymous is true if it admits callers without a
	// certificate but does not trust them, so that they reach only keyspaces that are open or have
	// Auth on. A port without TLS on loopback has both fields false, because it trusts all its
	// callers.
	tls, admitsAnonymous bool
	// otherCA is true if the port presents a server certificate that the operator has supplied
	// (--etcd-cert). Clients cannot verify that one with the cluster's CA.
	otherCA bool
	// The remaining fields describe the keyspace. trustsCAs is true if it accepts the client
	// certificates of further CAs. auth is true if it has Auth on, and means nothing if authUnknown
	// is set. isNew is true if it was just created.
	open, trustsCAs, suspended, auth, authUnknown bool
	isNew                                         bool
}

// serveInstructions answers a call of ops.ConnectService with the snippets for one keyspace. It
// does not wake the keyspace if that sleeps.
func (s *Server) serveInstructions(
	ctx context.Context,
	_ flotilla.NodeID,
	q ops.ConnectRequest,
) (ops.Instructions, error) {
	g, err := s.host.Keyspace(ctx, q.Keyspace)
	if err != nil {
		return ops.Instructions{}, err
	}

	entry, _ := s.host.View().FindGroup(g.ID())
	endpoints, ownHost := s.listedEndpoints()
	r := connectFacts{
		keyspace:        q.Keyspace,
		endpoints:       endpoints,
		tls:             !s.cfg.Plain,
		admitsAnonymous: s.cfg.Passwords || s.cfg.UnsafePlain,
		open:            entry.Access.Open,
		trustsCAs:       len(entry.Access.Authorities) > 0,
		suspended:       entry.Access.Suspended,
		isNew:           q.New,
	}
	if r.tls {
		// This node's certificates have only its own host, so judge the others by that.
		certs := s.serverCertificates()
		r.otherCA = certs.shownAt(ownHost).Certificate != certs.node
	}

	// If clients may come without a certificate, the snippets depend on whether Auth is on, so ask
	// the keyspace. A new keyspace has it off.
	if !q.New && (!r.tls || r.admitsAnonymous) {
		ctx, cancel := context.WithTimeout(ctx, s.cfg.ElectionTimeout/2)
		defer cancel()
		answer, err := answerOf(g.QuerySerializable(ctx, summaryQuery()))
		var summary mvccwire.Summary
		if err == nil {
			summary, err = mvccwire.ReadSummary(answer.Message)
		}
		r.auth, r.authUnknown = summary.AuthEnabled, err != nil
	}
	return ops.Instructions{Snippets: r.snippets()}, nil
}

// listedEndpoints returns the client URLs of up to maxListedEndpoints nodes whose etcd port has the
// same scheme as this one, and this node's host in that form. If it finds none, it returns this
// port's own address.
func (s *Server) listedEndpoints() (urls []url.URL, ownHost string) {
	members, self := s.servingMembers()
	// If the advertised names belong to one keyspace's certificate, the cluster's CA verifies
	// nothing there.
	form := hostForm(advertisedHost)
	if !s.cfg.Plain && s.serverCertificates().shownAt(advertisedHost(self)).keyspace != "" {
		form = peerHost
	}

	for _, m := range members {
		u := m.advertised
		if host := form(m); host != advertisedHost(m) {
			u.Host = net.JoinHostPort(host, cmp.Or(u.Port(), "443"))
		}
		if !slices.Contains(urls, u) && len(urls) < maxListedEndpoints {
			urls = append(urls, u)
		}
	}
	if len(urls) > 0 {
		return urls, form(self)
	}

	own := url.URL{Scheme: "https", Host: s.Addr()}
	if s.cfg.Plain {
		own.Scheme = "http"
	}
	return []url.URL{own}, hostOf(own.Host)
}

// snippets returns all snippets for r, beginning with any steps that are needed before a client can
// connect.
func (r connectFacts) snippets() (all []ops.Snippet) {
	if r.suspended {
		all = append(all, ops.Snippet{
			Title: "First, resume the keyspace",
			Text:  "flotilla keyspace resume " + r.keyspace,
		})
	}
	if r.tls {
		return append(all, r.withCertificate()...)
	}
	if r.admitsAnonymous && !r.open && !r.auth && !r.authUnknown {
		all = append(all, ops.Snippet{
			Title: "First, open the keyspace", Text: "flotilla keyspace open " + r.keyspace,
			Note: "This port has no TLS, so anybody who reaches it can then read and change the keys, until you run `etcdctl auth enable`.",
		})
	}
	return append(all, r.inPlainText()...)
}

// withCertificate returns the snippets for a port with TLS. They use a client certificate from the
// cluster's CA. Such a certificate names its keyspace, and so works under any host name, with Auth
// on or off.
func (r connectFacts) withCertificate() []ops.Snippet {
	dir := r.keyspace
	if dir == "ca" { // the tenant is given dir, and must not get the directory ca with the CA's key
		dir = "ca-client"
	}

	ca := dir + "/ca.crt"
	cert := dir + "/client.crt"
	key := dir + "/client.key"
	notes := []string{"--ca is the directory that `flotilla cert init` wrote."}
	if r.otherCA {
		ca = "etcd-ca.crt"
		notes = append(notes, "The nodes show the certificate of --etcd-cert, so save its CA as etcd-ca.crt.")
	}
	if r.trustsCAs {
		notes = append(notes, "A certificate of a CA that the keyspace trusts works too.")
	}
	if r.admitsAnonymous && (r.auth || r.open) {
		notes = append(notes, "A client without a certificate can log in as USER@"+r.keyspace+".")
	}

	return []ops.Snippet{
		{
			Title: "First, issue a certificate",
			Text:  fmt.Sprintf("flotilla cert client --ca ca --keyspace %s --validity 10y --out %s", r.keyspace, dir),
			Note:  strings.Join(notes, " "),
		},
		r.etcdctl(fmt.Sprintf(" --cacert %s --cert %s --key %s", ca, cert, key), ""),
		{
			Title: "Go, with go.etcd.io/etcd/client/v3 and go.etcd.io/etcd/client/pkg/v3/transport",
			Text: fmt.Sprintf(
				"tlsConfig, err := transport.TLSInfo{TrustedCAFile: %q, CertFile: %q, KeyFile: %q}.ClientConfig()\nif err != nil {\n    log.Fatal(err)\n}\n",
				ca,
				cert,
				key,
			) +
				r.goClient(", TLS: tlsConfig"),
		},
		{
			Title: "kube-apiserver",
			Text: fmt.Sprintf("--etcd-servers=%s --etcd-cafile=%s --etcd-certfile=%s --etcd-keyfile=%s",
				shellList(r.endpoints), ca, cert, key),
		},
	}
}

// inPlainText returns the snippets for a port without TLS. They use a login. While Auth is off, any
// password will do, and the login only chooses the keyspace.
func (r connectFacts) inPlainText() []ops.Snippet {
	var flags, fields, note string
	switch user := "any@" + r.keyspace; {
	case r.auth:
		flags = " --user USER@" + r.keyspace
		fields = fmt.Sprintf(`, Username: "USER@%s", Password: "PASSWORD"`, r.keyspace)
		note = "The keyspace has Auth on, so put one of its users in place of USER."
	case r.keyspace != DefaultKeyspace:
		flags = " --user " + user + ":any"
		fields = fmt.Sprintf(`, Username: %q, Password: "any"`, user)
		note = "The login only chooses the keyspace. Without it, a client reaches the keyspace default."
	}
	if r.authUnknown {
		note = strings.TrimSpace(
			note + " The keyspace has not answered. If it has Auth on, log in as USER@" + r.keyspace + ".",
		)
	}

	return []ops.Snippet{
		r.etcdctl(flags, note),
		{Title: "Go, with go.etcd.io/etcd/client/v3", Text: r.goClient(fields)},
		r.kubernetesInPlainText(),
	}
}

// kubernetesInPlainText returns the snippet for kube-apiserver without TLS. It chooses the keyspace
// by a host name, because kube-apiserver cannot log in.
func (r connectFacts) kubernetesInPlainText() ops.Snippet {
	snippet := ops.Snippet{Title: "kube-apiserver"}
	urls := slices.Clone(r.endpoints)
	if r.auth {
		snippet.Note = "It has no flag for a password, so with Auth on it needs a certificate, at a port with TLS."
		return snippet
	}
	if r.keyspace != DefaultKeyspace {
		// Put the keyspace's name in front of the first node's host name. For an IP address, make
		// up a domain. The new name resolves to one host, so keep only that host's endpoints.
		first := r.endpoints[0].Hostname()
		domain := first
		if ip := net.ParseIP(first); ip.IsLoopback() {
			domain = "localhost"
		} else if ip != nil {
			domain = "etcd.internal"
		}
		host := r.keyspace + "." + domain
		urls = slices.DeleteFunc(urls, func(u url.URL) bool { return u.Hostname() != first })
		for i, u := range urls {
			urls[i].Host = net.JoinHostPort(host, cmp.Or(u.Port(), "80"))
		}
		snippet.Note = fmt.Sprintf("Here the host name chooses the keyspace. Make sure that %s resolves to %s, in DNS or /etc/hosts.",
			host, first)
	}
	snippet.Text = "--etcd-servers=" + shellList(urls)
	return snippet
}

// etcdctl returns the snippet for etcdctl. It uses flags and no environment variables, because a
// variable that was left over from another keyspace's snippet would lead to that keyspace.
func (r connectFacts) etcdctl(flags, note string) ops.Snippet {
	action := "endpoint health"
	if r.isNew {
		action = "put greeting hello"
	}
	return ops.Snippet{
		Title: "etcdctl",
		Text:  "etcdctl --endpoints " + shellList(r.endpoints) + flags + " " + action,
		Note:  note,
	}
}

// goClient returns the Go statement that creates a client. fields is the source text of further
// fields of its Config, beginning with a comma.
//
// Only this snippet sets a keep-alive. etcdctl has one by default, and kube-apiserver's is fixed.
func (r connectFacts) goClient(fields string) string {
	var quoted []string
	for _, u := range r.endpoints {
		quoted = append(quoted, strconv.Quote(u.String()))
	}
	keepAlive := fmt.Sprintf(", DialKeepAliveTime: %g * time.Second, DialKeepAliveTimeout: %g * time.Second",
		clientping.Interval.Seconds(), clientping.Timeout.Seconds())
	return "cli, err := clientv3.New(clientv3.Config{Endpoints: []string{" + strings.Join(quoted, ", ") +
		"}" + keepAlive + fields + "})"
}

// shellList returns URLs as one word for a shell.
func shellList(urls []url.URL) string {
	var texts []string
	for _, u := range urls {
		texts = append(texts, u.String())
	}
	return textutil.ShellWord(strings.Join(texts, ","))
}
