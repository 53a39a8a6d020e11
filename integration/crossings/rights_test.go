//go:build integration

package crossings

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
	"time"

	"flotilla"
	"flotilla/internal/testutil/etcdcaller"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
)

type clientCredential string

const (
	ofAdministrator clientCredential = "an administrator's certificate"
	ofTenant        clientCredential = "a keyspace's certificate"
	ofReader        clientCredential = "a read-only certificate"
	ofProxy         clientCredential = "a proxy's certificate"
	ofTrustedCA     clientCredential = "a foreign certificate"
	ofNobody        clientCredential = "no certificate"
	ofPlainText     clientCredential = "plain text"
	ofLoopback      clientCredential = "loopback"
)

func (c clientCredential) namesKeyspace() bool { return c == ofTenant || c == ofReader || c == ofProxy }

type modelClient struct {
	credential            clientCredential
	ca                    int
	keyspace, host, login string
	// namesNone says that only the CA of its certificate leads it to its keyspace.
	namesNone            bool
	revoked, nameRevoked bool
	// clientele is that of its certificate, if that names its keyspace.
	clientele clientele

	tls   *tls.Config
	conns [len(etcdcaller.Protocols)]*modelConn
}

// modelConn is a connection that a client keeps between steps.
type modelConn struct {
	*etcdcaller.Conn
	node flotilla.NodeID
	// interrupted says that a step since its last use may have ended it, or its login.
	interrupted bool
	// used is when its last use began.
	used time.Time
}

// tokenLife is how long a token outlasts its last use, by docs/reference/access.md.
const tokenLife = 5 * time.Minute

func (c *modelConn) tokenMayHaveExpired() bool {
	return c.Token != "" && time.Since(c.used) > tokenLife
}

// certificate returns nil for a client without one.
func (c *modelClient) certificate() *x509.Certificate {
	if c.tls == nil || len(c.tls.Certificates) == 0 {
		return nil
	}
	return mustValue(x509.ParseCertificate(c.tls.Certificates[0].Certificate[0]))
}

// expected is the model's rule: the first table of docs/reference/access.md.
func (c *modelClient) expected(k *tenant, auth bool) etcdcaller.Access {
	ours := c.credential == ofAdministrator || c.credential == ofTenant || c.credential == ofReader
	anonymous := c.credential == ofNobody || c.credential == ofPlainText
	isStranger := c.credential.namesKeyspace() && k.occupant != nil &&
		!slices.Contains(k.occupant.clienteles, c.clientele)
	switch {
	case !k.exists(), k.suspended, c.revoked, c.nameRevoked, isStranger, c.credential == ofTrustedCA && !k.trusts[c.ca],
		!auth && anonymous && !k.open,
		auth && c.login == "" && (anonymous || c.credential == ofLoopback || c.credential == ofProxy):
		return etcdcaller.Access{}
	}
	return etcdcaller.Access{
		Keyspace: c.keyspace,
		Writes:   c.credential != ofReader,
		ReadsAll: !auth || ours && c.login == "",
	}
}

func (w *crossing) addClient(c *modelClient) {
	switch c.credential {
	case ofAdministrator:
		c.tls = w.cluster.ClientTLS(pki.AllRights())
	case ofTenant, ofReader:
		c.tls = w.cluster.ClientTLS(pki.Rights{
			Scope:    pki.ScopeKeyspace,
			Keyspace: c.keyspace,
			ReadOnly: c.credential == ofReader,
		})
	case ofProxy:
		c.tls = w.cluster.ClientTLS(pki.Rights{Scope: pki.ScopeProxy, Keyspace: c.keyspace})
	case ofTrustedCA:
		c.tls = w.cluster.ForeignTLS(w.cas[c.ca], "app")
	case ofNobody:
		c.tls = w.cluster.AnonymousTLS()
	}

	if c.tls != nil {
		cheapTLS(c.tls)
	}
	c.clientele = w.clienteleOf(c.keyspace)
	w.clients = append(w.clients, c)
}

// addAnyClient makes a client with the next kind of credential, and a random way to choose its
// keyspace.
func (w *crossing) addAnyClient() {
	kinds := []clientCredential{
		ofAdministrator, ofTrustedCA, ofPlainText, ofReader, ofLoopback, ofTrustedCA, ofTenant, ofNobody, ofProxy,
	}
	c := &modelClient{
		credential: kinds[(len(w.clients)+int(w.seed)-1)%len(kinds)],
		ca:         oneOf(w, 0, 1),
		keyspace:   oneOf(w, tenantNames...),
		host:       oneOf(w, "", "etcd.test", "balancer.test"),
		login:      oneOf(w, "", "app"),
	}
	switch by := oneOf(w, "host", "host", "login", "nothing"); {
	case by == "login":
		c.host = oneOf(w, c.host, "service.etcd.test", c.keyspace+".etcd.test")
		c.login = "app@" + c.keyspace
	case c.credential.namesKeyspace():
		c.host = oneOf(w, c.host, oneOf(w, c.keyspace, "service")+".etcd.test")
	case by == "host":
		c.host = c.keyspace + oneOf(w, ".etcd.test", ".test")
	case c.credential == ofTrustedCA:
		c.keyspace, c.namesNone = w.homes[c.ca], true
	default:
		c.keyspace = "default"
	}
	w.addClient(c)
}

// interrupt notes that the step may end the connections and logins of some clients.
func (w *crossing) interrupt(which func(*modelClient) bool) {
	for _, c := range filtered(w.clients, which) {
		for _, conn := range c.conns {
			if conn != nil {
				conn.interrupted = true
			}
		}
	}
}

// portFor returns a node's server for a client, and its address.
func (w *crossing) portFor(c *modelClient, id flotilla.NodeID) (*etcd.Server, etcdcaller.Endpoint) {
	n := w.cluster.Node(id)
	if c.tls != nil {
		return n.Server, etcdcaller.At(w.cluster, n.Addr, c.tls)
	}
	s := w.ways[id].plain[c.credential]
	if s == nil {
		s = mustValue(etcd.Serve(w.cluster.Listen(), n.Keyspaces, etcd.Config{
			Plain:       c.credential == ofLoopback,
			UnsafePlain: c.credential == ofPlainText,
		}))
		s.SkipDecoyHashes()
		w.ways[id].plain[c.credential] = s
	}
	return s, etcdcaller.Endpoint{Cluster: w.cluster, Addr: s.Addr()}
}

// checkClients tries every client on every way in. Handshakes are dear, so TestCrossings tries two
// clients on one way each.
func (w *crossing) checkClients() {
	const (
		metrics = len(etcdcaller.Protocols)
		browser = metrics + 1
		ways    = metrics + 2
	)
	judged := func(k *tenant) bool {
		return !k.forgotten &&
			(!k.exists() || w.takesClients(k.group) && (k.labelled > 0 && k.fence == unfenced || k.suspended))
	}
	clients := filtered(w.clients, func(c *modelClient) bool {
		return c.keyspace != "" && judged(w.tenant(c.keyspace))
	})
	if !w.rightsOnly {
		clients = someOf(w, min(2, len(clients)), clients)
	}

	for _, c := range clients {
		drawn := w.random.IntN(ways)
		for way := range ways {
			switch id := w.anyNode(); {
			case way != drawn && !w.rightsOnly:
			case way == metrics:
				w.checkMetrics(c, id)
			case way == browser:
				w.checkBrowser(c, id, filtered(w.tenants, judged))
			default:
				w.checkConnection(c, id, way)
			}
		}
	}
}

// checkConnection first uses the connection and the token that the client has. Those must never
// give more than is due, and may give less only if a step may have interrupted the client, or its
// token has expired. A new connection must give exactly what is due.
func (w *crossing) checkConnection(c *modelClient, id flotilla.NodeID, way int) {
	k := w.tenant(c.keyspace)
	want := c.expected(k, k.auth)
	fail := func(connection string, got etcdcaller.Access, err error) {
		w.failf("a client of %s with %s, host %q and login %q, on %s connection of %s: got %+v, want %+v (%v)",
			c.keyspace, c.credential, c.host, c.login, connection, etcdcaller.Protocols[way].Name, got, want, err)
	}
	if old := c.conns[way]; old != nil && w.nodes[old.node] == up {
		began := time.Now()
		got, err := old.ProbeAccess()
		hasExpired := got == etcdcaller.Access{} && old.tokenMayHaveExpired()
		// a client with a password logs in again when it is refused
		if got == want && (c.login == "" || want != etcdcaller.Access{}) {
			old.interrupted, old.used = false, began
			return
		} else if got != want && !hasExpired && (!got.Within(want) || !old.interrupted) {
			fail("its old", got, err)
		}
	}

	c.disconnect(way)
	var got etcdcaller.Access
	_, port := w.portFor(c, id)
	conn := etcdcaller.Protocols[way].Connect(w.t, port, c.host)
	began := time.Now()
	err := conn.LogIn(c.login)
	if err == nil {
		c.conns[way] = &modelConn{Conn: conn, node: id, used: began}
		got, err = conn.ProbeAccess()
	} else {
		conn.Close()
	}
	if got != want {
		fail("a new", got, err)
	}
}

func (c *modelClient) disconnect(ways ...int) {
	for way, conn := range c.conns {
		if conn != nil && (len(ways) == 0 || slices.Contains(ways, way)) {
			conn.Close()
			c.conns[way] = nil
		}
	}
}
