//go:build integration

package etcd_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// naming is one way to give three nodes names and certificates. In its hosts, # stands for the
// number of the node that has the certificate, and % for each of the three numbers.
type naming struct {
	advertise string
	// The hosts of the node's own certificate besides its address, of --etcd-cert, and of the
	// certificates of the keyspace shop and of another keyspace.
	node, company, keyspace, other string
	// dial is what the client dials. It trusts only the CA of the certificate there.
	dial       string
	companysCA bool
	// hostChooses says that dial is enough to reach shop. stuck says that no list can work.
	hostChooses, stuck bool
}

var namings = map[string]naming{
	"addresses":        {dial: "10.0.0.#"},
	"advertised names": {advertise: "n#.test", node: "n#.test", dial: "n#.test"},
	"a balanced wildcard": {
		node: "*.lb.test", dial: "shop.lb.test", hostChooses: true,
	},
	"a wildcard for each node": {
		advertise: "n#.test", node: "n#.test *.n#.test", dial: "shop.n#.test", hostChooses: true,
	},
	"all nodes' wildcards, and addresses": {
		node: "*.n%.test", dial: "shop.n#.test", hostChooses: true,
	},
	"a wildcard for each node, and addresses": {
		node: "*.n#.test", dial: "shop.n#.test", hostChooses: true, stuck: true,
	},
	"the company's balancer": {company: "lb.test etcd-%.old.test", dial: "lb.test", companysCA: true},
	"the company's names":    {company: "lb.test etcd-%.test", dial: "etcd-#.test", companysCA: true},
	"the company's addresses": {
		company: "10.0.0.%", dial: "10.0.0.#", companysCA: true,
	},
	"the company's file for each node": {
		advertise: "etcd-#.test", company: "etcd-#.test", dial: "etcd-#.test", companysCA: true,
	},
	"the company's wildcards": {
		advertise: "n#.test", node: "n#.test", company: "*.n%.test", dial: "shop.n#.test",
		companysCA: true, hostChooses: true,
	},
	"the company's names, and one address": {
		company: "10.0.0.1 etcd-%.test", dial: "etcd-#.test", companysCA: true,
	},
	"the company's wildcards, which may be sites": {
		company: "*.n%.test", dial: "shop.n#.test", companysCA: true, hostChooses: true, stuck: true,
	},
	"addresses beside the company's name": {company: "lb.test", dial: "10.0.0.#"},
	"the keyspace's names": {
		keyspace: "localhost lb.test etcd-%.test", dial: "etcd-#.test", companysCA: true, hostChooses: true,
	},
	"the keyspace's balancer": {
		keyspace: "lb.test etcd-%.old.test", dial: "lb.test", companysCA: true, hostChooses: true,
	},
	"the keyspace's wildcard, advertised": {
		advertise: "etcd-#.pods.test", keyspace: "*.pods.test", dial: "etcd-#.pods.test",
		companysCA: true, hostChooses: true,
	},
	"the keyspace's wildcard": {
		keyspace: "*.pods.test", dial: "etcd-#.pods.test", companysCA: true, hostChooses: true, stuck: true,
	},
	"the keyspace's environments": {
		keyspace: "etcd.lb.test etcd.staging.test etcd.dev.test", dial: "etcd.lb.test", companysCA: true, hostChooses: true,
	},
	"the keyspace's file for each node": {
		advertise: "etcd-#.test", keyspace: "etcd-#.test", dial: "etcd-#.test", companysCA: true, hostChooses: true,
	},
}

// hostsAt expands the hosts of a naming for one node.
func hostsAt(node flotilla.NodeID, patterns string) (hosts []string) {
	for pattern := range strings.FieldsSeq(strings.ReplaceAll(patterns, "#", fmt.Sprint(node))) {
		for _, each := range []string{"1", "2", "3"} {
			hosts = append(hosts, strings.ReplaceAll(pattern, "%", each))
		}
	}
	return slices.Compact(hosts)
}

// start returns a cluster of three nodes with these names, and with the keyspace shop.
func (n naming) start(t *testing.T, company *etcdtest.Authority) *etcdtest.Cluster {
	var id flotilla.NodeID
	write := func(dir, name, patterns string) string {
		company.WriteDir(dir, name, company.Issue("server", func(x *x509.Certificate) {
			for _, host := range hostsAt(id, patterns) {
				if ip := net.ParseIP(host); ip != nil {
					x.IPAddresses = append(x.IPAddresses, ip)
				} else {
					x.DNSNames = append(x.DNSNames, host)
				}
			}
		}))
		return dir
	}
	c := etcdtest.Simulate(t, etcdtest.Options{
		Nodes: 3,
		TLS:   true,
		Host: func(c *flotilla.Config) {
			id = c.NodeID
			c.EtcdAddr = "https://" + hostsAt(id, n.advertise+" 10.0.0.#")[0] + ":2379"
		},
		Server: func(c *etcd.Config) {
			c.Passwords = true
			if n.company != "" {
				path := filepath.Join(write(t.TempDir(), "server", n.company), "server")
				c.Certificate = mustValue(pki.OpenServerCertificate(path+".crt", path+".key"))
			}
			if n.keyspace != "" {
				c.CertificateDir = write(t.TempDir(), "shop", n.keyspace)
			}
			if n.other != "" {
				write(c.CertificateDir, "other", n.other)
			}
		},
	})
	for _, id := range c.Running() {
		bundle := mustValue(c.CA.IssueNode("test", id, hostsAt(id, "127.0.0.1 10.0.0.# "+n.node), time.Hour))
		wantError(t, c.Node(id).Host.TLS().Swap(mustValue(bundle.Credentials())), nil)
	}
	c.Create("shop")
	c.Trust("shop", company)
	c.SetOpen("shop", true)
	return c
}

// syncingClient is a client that replaces its endpoints by the member list.
type syncingClient struct {
	t       *testing.T
	cluster *etcdtest.Cluster
	tls     *tls.Config
	login   string
}

var nodeNumber = regexp.MustCompile(`([1-3])(\.test|\.pods\.test|):2379$`)

// resolve is the DNS and the load balancer. The names under old.test lead to no node.
func (s syncingClient) resolve(addr string) *etcdtest.Node {
	if strings.HasSuffix(addr, "lb.test:2379") {
		return s.cluster.Node(s.cluster.Running()[0])
	}
	if found := nodeNumber.FindStringSubmatch(addr); found != nil {
		return s.cluster.Node(flotilla.NodeID(mustValue(strconv.Atoi(found[1]))))
	}
	return nil
}

// at runs do with a new connection to addr.
func (s syncingClient) at(addr string, do func(context.Context, *grpc.ClientConn) error) error {
	node := s.resolve(addr)
	if node == nil {
		return fmt.Errorf("%s leads to no running node", addr)
	}
	conn := s.cluster.Dial(node.Host.NodeID(), "", etcdtest.WithTLS(s.tls), grpc.WithAuthority(addr))
	defer conn.Close()
	ctx := s.t.Context()
	if s.login != "" {
		token, err := logIn(ctx, conn, s.login, "any")
		if err != nil {
			return err
		}
		ctx = withToken(ctx, token)
	}
	return do(ctx, conn)
}

func (s syncingClient) sync(addr string) (endpoints []string) {
	wantError(s.t, s.at(addr, func(ctx context.Context, conn *grpc.ClientConn) error {
		list, err := pb.NewClusterClient(conn).MemberList(ctx, &pb.MemberListRequest{})
		for _, m := range list.GetMembers() {
			for _, u := range m.ClientURLs {
				endpoints = append(endpoints, strings.TrimPrefix(u, "https://"))
			}
		}
		return err
	}), nil)
	return endpoints
}

// write puts a key at addr, and fails unless that has gone to the keyspace with this cluster id.
func (s syncingClient) write(addr string, clusterID uint64) error {
	return s.at(addr, func(ctx context.Context, conn *grpc.ClientConn) error {
		put, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte("k")})
		if err != nil {
			return err
		}
		return equal(put.Header.ClusterId, clusterID)
	})
}

// clients returns a client for each way to choose the keyspace shop.
func (n naming) clients(t *testing.T, c *etcdtest.Cluster, company *etcdtest.Authority) map[string]syncingClient {
	all := map[string]syncingClient{
		"its certificate": {t, c, c.ClientTLS(tenantOf("shop")), ""},
		"its CA":          {t, c, c.ForeignTLS(company, "app"), ""},
		"its login":       {t, c, c.AnonymousTLS(), "any@shop"},
	}
	if n.hostChooses {
		all["the host"] = syncingClient{t, c, c.ClientTLS(pki.AllRights()), ""}
		all["only the host"] = syncingClient{t, c, c.AnonymousTLS(), ""}
	}
	for _, client := range all {
		if n.companysCA {
			client.tls.RootCAs = x509.NewCertPool()
			client.tls.RootCAs.AddCert(company.Certificate)
		}
	}
	return all
}

func TestASyncedClientOutlivesTheNodeThatItAsked(t *testing.T) {
	for name, n := range namings {
		t.Run(name, func(t *testing.T) { synctest.Test(t, n.syncAndStop) })
	}
}

func (n naming) syncAndStop(t *testing.T) {
	company := etcdtest.NewAuthority(t, "company")
	c := n.start(t, company)
	clients := n.clients(t, c, company)
	first := hostsAt(1, n.dial)[0] + ":2379"
	var shop uint64
	wantError(t, clients["its certificate"].at(first, func(ctx context.Context, conn *grpc.ClientConn) error {
		found, err := pb.NewKVClient(conn).Range(ctx, everyKey())
		shop = found.GetHeader().GetClusterId()
		return err
	}), nil)

	synced := map[string][]string{}
	for way, client := range clients {
		synced[way] = client.sync(first)
		for _, addr := range synced[way] {
			if err := client.write(addr, shop); err != nil {
				t.Errorf("a client that chooses by %s cannot write at %s: %v", way, addr, err)
			}
		}
	}
	found := c.Node(1).Server.Findings()
	warns := slices.ContainsFunc(found, func(f protocol.Finding) bool { return f.Code == "etcd_member_list" })
	if warns != n.stuck || strings.Contains(fmt.Sprint(found), "lacks that host") {
		t.Errorf("the findings are %v", found)
	}
	if n.stuck {
		return
	}

	c.Kill(1)
	c.Leader("shop")
	for way, client := range clients {
		if !slices.ContainsFunc(synced[way], func(addr string) bool { return client.write(addr, shop) == nil }) {
			t.Errorf("a client that chooses by %s cannot write at any of %v without node 1", way, synced[way])
		}
	}
}

func TestMemberListWarnsOnlyOfTheHostOfOneNode(t *testing.T) {
	for _, x := range []struct {
		naming
		warns bool
	}{
		{naming{dial: "etcd-1.test", keyspace: "etcd-#.test", advertise: "lb.test"}, true},
		{naming{dial: "etcd1-prod.test", keyspace: "etcd#-prod.test"}, true},
		{naming{dial: "etcd-01-fra.x.test", keyspace: "*.x.test"}, true},
		{naming{dial: "etcd.dc1.test", company: "etcd.dc%.test"}, true},
		{naming{dial: "10.0.1.1", company: "10.0.1.%"}, true},
		{naming{dial: "10.0.1.9", company: "10.0.1.9 127.0.0.1 ::1"}, false},
		{naming{dial: "shop.lb.test", company: "lb.test *.lb.test"}, false},
		{naming{dial: "lb1.test", company: "lb1.test", advertise: "lb1.test"}, false},
		{naming{dial: "shop.lb1.test", company: "*.lb1.test", advertise: "lb1.test"}, false},
		{naming{dial: "k8s-etcd.test", company: "k8s-etcd.test"}, false},
		{naming{dial: "etcd.test", company: "etcd.test etcd%-prod.test"}, false},
		{naming{dial: "etcd.site1.test", company: "etcd.site1.test etcd.site2.test"}, false},
	} {
		check := func(t *testing.T) {
			company := etcdtest.NewAuthority(t, "company")
			c := x.start(t, company)
			x.companysCA = true
			client := x.clients(t, c, company)["its certificate"]
			conn := dialAs(c, client.tls, x.dial)
			list := mustValue(pb.NewClusterClient(conn).MemberList(t.Context(), &pb.MemberListRequest{}))
			found := fmt.Sprint(c.Node(1).Server.Findings())
			if strings.Contains(found, "etcd_member_list") != x.warns {
				t.Errorf("the findings for %v are %s", list.Members, found)
			}
		}
		t.Run(x.dial, func(t *testing.T) { synctest.Test(t, check) })
	}
}

func TestTheAdviceForALackingHostNamesTheShownCertificate(t *testing.T) {
	for want, n := range map[string]naming{
		"--etcd-cert":        {company: "lb.test 10.0.0.99"},
		"flotilla cert node": {company: "lb.test", advertise: "10.0.1.#"},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := n.start(t, etcdtest.NewAuthority(t, "company"))
			found := c.Node(1).Server.Findings()
			advises := slices.ContainsFunc(found, func(f protocol.Finding) bool {
				return f.Code == "etcd_host" && strings.Contains(f.Next, want)
			})
			if !advises {
				t.Errorf("the findings do not name %s: %v", want, found)
			}
		})
	}
}

// A command with --etcd-ca does not ask, because its --tls-dir may be that of another cluster.
func TestOurOwnClientIsShownTheNodesCertificateOnlyIfItAsks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		company := etcdtest.NewAuthority(t, "company")
		c := naming{company: "lb.test 10.0.0.%"}.start(t, company)
		for offered, ca := range map[string]*x509.Certificate{
			ops.WantsNodeCertificate: c.CA.Certificate,
			"h2":                     company.Certificate,
		} {
			conf := c.ClientTLS(pki.AllRights())
			conf.NextProtos = []string{offered}
			conf.InsecureSkipVerify = true
			conf.VerifyConnection = func(state tls.ConnectionState) error {
				return state.PeerCertificates[0].CheckSignatureFrom(ca)
			}
			wantError(t, tryPut(t.Context(), dialAs(c, conf, "shop.keyspace.invalid"), "k", "v"), nil)
		}
	})
}

func TestMemberListAvoidsTheHostOfAnotherKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		company := etcdtest.NewAuthority(t, "company")
		n := naming{advertise: "etcd-#.test", keyspace: "etcd-1.test", other: "etcd-2.test etcd-3.test", companysCA: true}
		c := n.start(t, company)
		listed := n.clients(t, c, company)["its CA"].sync("etcd-1.test:2379")
		if !slices.Equal(slices.Compact(listed), []string{"etcd-1.test:2379"}) {
			t.Errorf("a client of shop is sent to %v", listed)
		}
	})
}

func TestOnlyAPossibleHostNameGetsIntoAFinding(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := naming{}.start(t, etcdtest.NewAuthority(t, "company"))
		for _, length := range []int{10_000, 10} {
			conf := c.AnonymousTLS()
			conf.InsecureSkipVerify = true
			conn := dialAs(c, conf, "shop."+strings.Repeat("n", length)+"1.test")
			mustValue(pb.NewClusterClient(conn).MemberList(t.Context(), &pb.MemberListRequest{}))
			warns := strings.Contains(fmt.Sprint(c.Node(1).Server.Findings()), "etcd_member_list")
			if warns != (length == 10) {
				t.Errorf("a host of over %d bytes causes a finding: %v", length, warns)
			}
		}
	})
}

func TestAMissingKeyspaceBlamesTheHostThatChoseIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		err := tryPut(t.Context(), c.Dial(1, "", grpc.WithAuthority("etcd_backend")), "k", "v")
		wantCode(t, err, codes.NotFound, "a proxy or its upstream")
	})
}
