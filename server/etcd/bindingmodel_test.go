//go:build integration

package etcd_test

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/tenant/certauth"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

var (
	firstBindingSeed = flag.Uint64("binding-seed", 1, "first seed of TestClientsKeepTheirKeyspaceAndRights")
	bindingSeeds     = flag.Uint64("binding-seeds", 0, "how many seeds it runs; 0 means one, or five with the tag long")
	bindingRounds    = flag.Int("binding-rounds", 1, "how often each of its seeds goes through all kinds of steps")

	tenantNames = []string{"default", "prod", "staging"}
)

// The model gives each client one keyspace name when the client is made. What the client may do follows from that keyspace alone, so
// any influence of another keyspace fails the test. Only --move-clients may give a client another name.
// Odd seeds run at the upgrade level of version 0.3.
func TestClientsKeepTheirKeyspaceAndRights(t *testing.T) {
	seeds := *bindingSeeds
	if seeds == 0 {
		seeds = uint64(testenv.Rounds(5))
	}
	for seed := *firstBindingSeed; seed < *firstBindingSeed+seeds; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) { newBindingModel(t, seed).run() })
		})
	}
}

// modelKeyspace is what the model knows of one name.
type modelKeyspace struct {
	exists, open, suspended, hasUsers, auth bool
	trusts                                  [2]bool
}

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

	tls   *tls.Config
	conns [len(protocols)]*clientConn
}

// expected is the model's rule: the first table of docs/reference/access.md.
func (c *modelClient) expected(k modelKeyspace) access {
	ours := c.credential == ofAdministrator || c.credential == ofTenant || c.credential == ofReader
	anonymous := c.credential == ofNobody || c.credential == ofPlainText
	switch {
	case !k.exists, k.suspended, c.revoked, c.nameRevoked, c.credential == ofTrustedCA && !k.trusts[c.ca],
		!k.auth && anonymous && !k.open, k.auth && c.login == "" && (anonymous || c.credential == ofLoopback || c.credential == ofProxy):
		return access{}
	}
	return access{keyspace: c.keyspace, writes: c.credential != ofReader, readsAll: !k.auth || ours && c.login == ""}
}

// bindingModel is a cluster of two nodes and its model. Each keyspace has a replica at only one of them.
type bindingModel struct {
	t       *testing.T
	random  *rand.Rand
	cluster *etcdtest.Cluster
	cas     [2]*etcdtest.Authority
	// plain are the ports without TLS. They are at node 1, and only node 2 restarts.
	plain        map[clientCredential]endpoint
	plainServers map[clientCredential]*etcd.Server

	keyspaces      map[string]*modelKeyspace
	boundKeyspaces [2]string
	clients        []*modelClient
	history        []string
}

func newBindingModel(t *testing.T, seed uint64) *bindingModel {
	w := &bindingModel{t: t, random: rand.New(rand.NewPCG(seed, 0)), keyspaces: map[string]*modelKeyspace{}, plain: map[clientCredential]endpoint{}}
	w.cluster = etcdtest.Simulate([]testing.TB{t, unfinalized{t}}[seed%2], etcdtest.Options{
		Nodes: 2, TLS: true, Host: func(c *flotilla.Config) { c.Replication = 1 }, Server: func(c *etcd.Config) { c.Passwords = true },
	})
	w.prepare(1)
	w.prepare(2)
	w.plainServers = map[clientCredential]*etcd.Server{}
	for credential, cfg := range map[clientCredential]etcd.Config{ofLoopback: {Plain: true}, ofPlainText: {UnsafePlain: true}} {
		s := mustValue(etcd.Serve(w.cluster.Listen(), w.cluster.Node(1).Keyspaces, cfg))
		s.SkipDecoyHashes()
		t.Cleanup(func() { _ = s.Close(t.Context()) })
		w.plain[credential] = endpoint{cluster: w.cluster, addr: s.Addr()}
		w.plainServers[credential] = s
	}
	for _, name := range tenantNames {
		w.cluster.Create(name)
		w.recordCreated(name, modelKeyspace{})
	}
	for ca := range w.cas { // the faults of interest need a shared CA, so both begin that way
		w.cas[ca] = etcdtest.NewAuthority(t, "etcd-ca")
		for _, i := range w.random.Perm(len(tenantNames))[:2] {
			w.trust(tenantNames[i], ca, false)
			w.add(&modelClient{credential: ofTrustedCA, ca: ca, keyspace: tenantNames[i], host: tenantNames[i] + ".etcd.test"})
		}
		w.add(&modelClient{credential: ofTrustedCA, ca: ca, keyspace: w.boundKeyspaces[ca], namesNone: true})
	}
	return w
}

func (w *bindingModel) prepare(id flotilla.NodeID) {
	addHostNames(w.t, w.cluster, id, "balancer.test", "default.test", "prod.test", "staging.test")
	w.cluster.Node(id).Server.SkipDecoyHashes()
}

func oneOf[T any](w *bindingModel, all ...T) T { return all[w.random.IntN(len(all))] }

func (w *bindingModel) anyNode() *etcdtest.Node {
	return w.cluster.Node(oneOf[flotilla.NodeID](w, 1, 2))
}

func (w *bindingModel) must(err error) {
	if w.t.Helper(); err != nil {
		w.t.Fatalf("%v\nafter: %s", err, strings.Join(w.history, "; "))
	}
}

// awaitCatalog waits until both nodes know of every change.
func (w *bindingModel) awaitCatalog() {
	for id := range flotilla.NodeID(2) {
		eventuallyEquals(w.t, nil, func() error { return errOf(w.cluster.Node(id + 1).Host.Admin().Revocations(w.t.Context())) })
	}
	time.Sleep(10 * time.Millisecond)
}

// recordCreated records a new keyspace, and labels it with its name and its quota.
func (w *bindingModel) recordCreated(name string, k modelKeyspace) {
	k.exists, w.keyspaces[name] = true, &k
	w.awaitCatalog()
	owner := w.cluster.Dial(1, name)
	defer owner.Close()
	eventuallyEquals(w.t, nil, func() error { return tryPut(w.t.Context(), owner, nameKey, name) })
	w.must(w.cluster.Node(1).Host.Admin().SetKeyspaceQuota(w.t.Context(), name, quotaOf(name)))
}

func (w *bindingModel) add(c *modelClient) {
	switch c.credential {
	case ofAdministrator:
		c.tls = w.cluster.ClientTLS(pki.AllRights())
	case ofTenant, ofReader:
		c.tls = w.cluster.ClientTLS(pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: c.keyspace, ReadOnly: c.credential == ofReader})
	case ofProxy:
		c.tls = w.cluster.ClientTLS(pki.Rights{Scope: pki.ScopeProxy, Keyspace: c.keyspace})
	case ofTrustedCA:
		c.tls = w.cluster.ForeignTLS(w.cas[c.ca], "app")
	case ofNobody:
		c.tls = w.cluster.AnonymousTLS()
	}
	if c.tls != nil { // the handshakes take most of the test's time
		c.tls.InsecureSkipVerify, c.tls.CurvePreferences = true, []tls.CurveID{tls.CurveP256}
	}
	w.clients = append(w.clients, c)
}

// addAny makes a client with the next kind of credential, and a random way to choose its keyspace.
func (w *bindingModel) addAny() {
	kinds := []clientCredential{ofAdministrator, ofTrustedCA, ofPlainText, ofReader, ofLoopback, ofTrustedCA, ofTenant, ofNobody, ofProxy}
	c := &modelClient{
		credential: kinds[len(w.clients)%len(kinds)], ca: oneOf(w, 0, 1), keyspace: oneOf(w, tenantNames...),
		host: oneOf(w, "", "etcd.test", "balancer.test"), login: oneOf(w, "", "app"),
	}
	switch by := oneOf(w, "host", "host", "login", "nothing"); {
	case by == "login":
		c.host, c.login = oneOf(w, c.host, "service.etcd.test", c.keyspace+".etcd.test"), "app@"+c.keyspace
	case c.credential.namesKeyspace():
		c.host = oneOf(w, c.host, oneOf(w, tenantNames...)+".etcd.test")
	case by == "host":
		c.host = c.keyspace + oneOf(w, ".etcd.test", ".test")
	case c.credential == ofTrustedCA:
		c.keyspace, c.namesNone = w.boundKeyspaces[c.ca], true
	default:
		c.keyspace = "default"
	}
	w.add(c)
}

func (w *bindingModel) run() {
	steps := slices.Repeat([]string{
		"create", "delete", "delete", "delete --revoke", "copy", "restore", "trust", "trust", "trust", "move", "distrust", "open", "close",
		"suspend", "resume", "revoke one", "revoke all", "unrevoke", "auth on", "auth on", "auth off", "restart", "inherit", "create",
	}, *bindingRounds)
	w.random.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
	w.check(func(*modelClient) bool { return false })
	for waiting := 0; waiting < len(steps); { // a step that applies to no keyspace waits until it does
		step := steps[waiting]
		names := slices.DeleteFunc(slices.Clone(tenantNames), func(name string) bool { return !w.applies(step, *w.keyspaces[name]) })
		if len(names) == 0 {
			waiting++
			continue
		}
		steps, waiting = slices.Delete(steps, waiting, waiting+1), 0
		name := oneOf(w, names...)
		if w.history = append(w.history, step+" "+name); len(w.history)%2 == 1 {
			w.addAny()
		}
		trusted := w.keyspaces[name].trusts
		w.do(step, name)
		w.check(func(c *modelClient) bool {
			// A connection may have streams in every keyspace that trusts its certificate, so it is closed when any of them stops.
			return c.keyspace == name || step == "restart" ||
				c.credential == ofTrustedCA && (step == "move" || trusted[c.ca] && (step == "distrust" || step == "restore"))
		})
	}
}

func (w *bindingModel) where(is func(*modelKeyspace) bool) []string {
	return slices.DeleteFunc(slices.Clone(tenantNames), func(name string) bool { return !is(w.keyspaces[name]) })
}

func (k *modelKeyspace) serves() bool { return k.exists && !k.suspended }

func (w *bindingModel) applies(step string, k modelKeyspace) bool {
	switch step {
	case "create":
		return !k.exists
	case "copy":
		return !k.exists && len(w.where((*modelKeyspace).serves)) > 0
	case "restore":
		return !k.suspended && len(w.where((*modelKeyspace).serves)) > 0
	case "close":
		return k.open
	case "resume":
		return k.suspended
	case "auth on", "auth off":
		return k.serves() && k.auth == (step == "auth off")
	case "revoke all", "unrevoke":
		return true
	}
	return k.exists
}

func (w *bindingModel) do(step, name string) {
	ctx, admin, k, ca := w.t.Context(), w.anyNode().Host.Admin(), w.keyspaces[name], oneOf(w, 0, 1)
	switch step {
	case "create":
		w.must(errOf(admin.CreateKeyspace(ctx, name)))
		w.recordCreated(name, modelKeyspace{})
	case "delete", "delete --revoke":
		w.must(admin.DeleteKeyspace(ctx, name))
		if *k = (modelKeyspace{}); step != "delete" {
			w.revokeName(name, true)
		}
	case "copy", "restore":
		from := oneOf(w, w.where((*modelKeyspace).serves)...)
		if step == "copy" {
			w.must(errOf(admin.CopyKeyspace(ctx, from, name, 0)))
		} else {
			saved := savedState(w.t, w.cluster.Node(w.cluster.Leader(from)), w.cluster.Create(from))
			w.must(errOf(admin.RestoreKeyspace(ctx, name, bytes.NewReader(saved), replaceOptions)))
		}
		k.hasUsers, k.auth = w.keyspaces[from].hasUsers, w.keyspaces[from].auth
		w.recordCreated(name, *k)
	case "trust", "move":
		w.trust(name, ca, step == "move")
	case "distrust":
		k.trusts[ca] = false
		w.must(admin.DistrustAuthorities(ctx, name, sha256.Sum256(w.cas[ca].Certificate.Raw)))
	case "open", "close":
		k.open = step == "open"
		w.must(admin.SetKeyspaceOpen(ctx, name, k.open))
	case "suspend", "resume":
		k.suspended = step == "suspend"
		w.must(admin.SetKeyspaceSuspended(ctx, name, k.suspended))
	case "revoke one":
		c := oneOf(w, slices.DeleteFunc(slices.Clone(w.clients), func(c *modelClient) bool { return c.tls == nil || c.credential == ofNobody })...)
		c.revoked = true
		w.must(admin.RevokeCertificate(ctx, mustValue(x509.ParseCertificate(c.tls.Certificates[0].Certificate[0]))))
	case "revoke all", "unrevoke":
		w.revokeName(name, step == "revoke all")
	case "auth on", "auth off":
		w.switchAuth(name)
	case "restart":
		w.cluster.Kill(2)
		w.cluster.Restart(2)
		w.prepare(2)
		time.Sleep(5 * time.Second)
	case "inherit": // where the rule of version 0.3 gives the same binding, the catalog becomes as that version would have left it
		trusting := w.where(func(k *modelKeyspace) bool { return k.trusts[ca] })
		if slices.Contains(trusting, w.boundKeyspaces[ca]) && (len(trusting) == 1 || w.boundKeyspaces[ca] == "default") {
			dropBinding(w.t, w.cluster, w.cas[ca])
		}
	}
}

func (w *bindingModel) trust(name string, ca int, move bool) {
	w.awaitCatalog()
	host, cert := w.anyNode().Host, w.cas[ca].Certificate
	warnings := strings.Join(certauth.Warnings(host.View(), name, cert, move), "\n")
	moves := w.boundKeyspaces[ca] != name && (move || w.boundKeyspaces[ca] == "")
	if warned := strings.Contains(warnings, "were bound to "+w.boundKeyspaces[ca]+", and then read and write "+name); warned != (moves && w.boundKeyspaces[ca] != "") {
		w.must(fmt.Errorf("the clients of %q move: %t, but trust says %q", w.boundKeyspaces[ca], moves, warnings))
	}
	if w.keyspaces[name].trusts[ca] = true; move {
		w.must(host.Admin().MoveClients(w.t.Context(), name, cert))
	} else {
		w.must(host.Admin().TrustAuthorities(w.t.Context(), name, cert))
	}
	if !moves {
		return
	}
	w.boundKeyspaces[ca] = name
	for _, c := range w.clients {
		if c.namesNone && c.ca == ca {
			if c.keyspace = name; c.login != "" { // a token names its keyspace, so such a client moves at its next login
				clear(c.conns[:])
			}
		}
	}
}

func (w *bindingModel) revokeName(name string, revoked bool) {
	change := w.anyNode().Host.Admin().Unrevoke
	if revoked {
		change = w.anyNode().Host.Admin().Revoke
	}
	w.must(change(w.t.Context(), catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: name}))
	for _, c := range w.clients {
		if c.keyspace == name && c.credential.namesKeyspace() {
			c.nameRevoked = revoked
		}
	}
}

func (w *bindingModel) switchAuth(name string) {
	k, auth := w.keyspaces[name], pb.NewAuthClient(w.cluster.Dial(1, name))
	switch {
	case k.auth:
		w.must(errOf(auth.AuthDisable(w.t.Context(), &pb.AuthDisableRequest{})))
	case k.hasUsers:
		w.must(errOf(auth.AuthEnable(w.t.Context(), &pb.AuthEnableRequest{})))
	default:
		enableAuth(w.t, w.cluster, name, "app")
	}
	k.hasUsers, k.auth = true, !k.auth
}

// check tries every client over every protocol. It first uses the connection and the token that the client has. Those must never
// give more than is due, and may give less only if the step may interrupt the client. A new connection must give exactly what is due.
func (w *bindingModel) check(mayInterrupt func(*modelClient) bool) {
	w.awaitCatalog()
	for _, c := range w.clients {
		want := c.expected(*w.keyspaces[c.keyspace])
		for i, protocol := range protocols {
			fail := func(connection string, got access, err error) {
				w.must(fmt.Errorf("a client of %s with %s, host %q and login %q, on %s connection of %s: got %+v, want %+v (%v)",
					c.keyspace, c.credential, c.host, c.login, connection, protocol.name, got, want, err))
			}
			if old := c.conns[i]; old != nil {
				got, err := old.probeAccess()
				if got == want && (c.login == "" || want != access{}) { // a client with a password logs in again when it is refused
					continue
				} else if got != want && (!got.within(want) || !mayInterrupt(c)) {
					fail("its old", got, err)
				}
				old.close()
			}
			d, isPlain := w.plain[c.credential]
			if !isPlain { // the same seed takes the same steps, however often a client connects
				d = endpoint{w.cluster, w.cluster.Node(flotilla.NodeID(1 + (i+len(w.history))%2)).Addr, c.tls}
			}
			var got access
			l := protocol.connect(w.t, d, c.host)
			err := l.logIn(c.login)
			if c.conns[i] = nil; err == nil {
				c.conns[i] = l
				got, err = l.probeAccess()
			} else {
				l.close()
			}
			if got != want {
				fail("a new", got, err)
			}
		}
		w.checkMetrics(c)
		w.checkBrowser(c)
	}
}
