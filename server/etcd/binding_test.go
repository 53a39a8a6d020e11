//go:build integration

package etcd_test

import (
	"crypto/tls"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/host/probe"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/etcdcaller"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd/etcdtest"
)

// namedKeyspaces is a node whose keyspaces hold their names.
type namedKeyspaces struct {
	*etcdtest.Cluster
	t     *testing.T
	admin admintest.Admin
}

func startNamed(t *testing.T, names ...string) namedKeyspaces {
	c := asNamed(t, etcdtest.Simulate(unfinalized(t), etcdtest.Options{TLS: true}))
	c.add(append(names, "default")...)
	return c
}

func asNamed(t *testing.T, c *etcdtest.Cluster) namedKeyspaces {
	return namedKeyspaces{c, t, admintest.Of(c.Node(1).Host)}
}

// add creates keyspaces that hold their names.
func (c namedKeyspaces) add(names ...string) {
	for _, name := range names {
		c.Create(name)
		wantError(c.t, tryPut(c.t.Context(), c.Dial(1, name), etcdcaller.NameKey, name), nil)
	}
}

// wantKeyspace checks which keyspace a new client reaches. An empty host is the node's address, and
// an empty keyspace is a refusal.
func (c namedKeyspaces) wantKeyspace(conf *tls.Config, host, login, keyspace string) {
	c.t.Helper()
	var got etcdcaller.Access
	l := etcdcaller.GRPCConn(c.t, etcdcaller.At(c.Cluster, c.Node(1).Addr, conf), host)
	err := l.LogIn(login)
	if err == nil {
		got, err = l.ProbeAccess()
	}
	if got.Keyspace != keyspace {
		c.t.Errorf("host %q and login %q lead to %q, want %q (%v)", host, login, got.Keyspace, keyspace, err)
	}
}

func TestTheHostOfADeletedKeyspaceIsRefusedUntilItIsForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := startNamed(t, "prod", "staging")
		ca := etcdtest.NewAuthority(t, "theirs")
		etcdcaller.AddHostNames(t, c.Cluster, 1, "staging.test")
		c.Trust("prod", ca)
		c.Trust("staging", ca)
		foreign, all := c.ForeignTLS(ca, "app"), c.ClientTLS(pki.AllRights())
		c.wantKeyspace(foreign, "staging.etcd.test", "app@prod", "")
		revocation := catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: "staging"}
		for _, step := range []func() error{
			func() error { return c.admin.DeleteKeyspace(ctx, "staging") },
			func() error { return c.admin.Revoke(ctx, revocation) },
		} {
			wantError(t, step(), nil)
			c.wantKeyspace(foreign, "staging.etcd.test", "", "")
			c.wantKeyspace(foreign, "staging.etcd.test", "app@prod", "")
			c.wantKeyspace(all, "staging.test", "", "")
			c.wantKeyspace(foreign, "service.etcd.test", "", "prod")
		}

		r := mustValue(httpRequest(c.Cluster, "GET /metrics", ""))
		r.SetBasicAuth("app@staging", "any")
		response := mustValue(c.HTTPClient(foreign.Clone()).Do(r))
		wantError(t, response.Body.Close(), nil)
		wantError(t, equal(response.StatusCode, http.StatusForbidden), nil)

		wantError(t, c.admin.ForgetKeyspaceName(ctx, "staging"), nil)
		c.wantKeyspace(all, "staging.test", "", "default")
		c.Create("staging")
		wantError(t, c.admin.DeleteKeyspace(ctx, "staging"), nil)
		wantError(t, c.admin.ForgetKeyspaceName(ctx, "staging"), nil)
		c.Create("staging")
		wantError(t, c.admin.DeleteKeyspace(ctx, "staging"), nil)
		c.wantKeyspace(all, "staging.test", "", "")
		wantError(t, equal(len(mustValue(c.admin.Revocations(ctx))), 1), nil)
	})
}

func TestTrustFromBeforeBindingsLeadsWhereItDid(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startNamed(t, "a", "b")
		inherit := func(names ...string) (*etcdtest.Authority, *tls.Config) {
			ca := etcdtest.NewAuthority(t, "theirs")
			for _, name := range names {
				c.Trust(name, ca)
			}
			etcdcaller.DropBinding(t, c.Cluster, ca)
			return ca, c.ForeignTLS(ca, "app")
		}
		ca, sole := inherit("a")
		_, withDefault := inherit("a", "default")
		_, ambiguous := inherit("a", "b")
		c.Trust("default", ca)
		c.wantKeyspace(sole, "", "", "a")
		c.wantKeyspace(withDefault, "", "", "default")
		c.wantKeyspace(ambiguous, "", "", "")

		// A client that syncs its endpoints must not be given the address, which leads to a.
		cluster := pb.NewClusterClient(dialAs(c.Cluster, sole, "default.etcd.test"))
		members := mustValue(cluster.MemberList(t.Context(), &pb.MemberListRequest{})).Members
		c.wantKeyspace(sole, strings.TrimPrefix(members[0].ClientURLs[0], "https://"), "", "default")

		c.Distrust("default")
		wantError(t, c.admin.ForceDeleteKeyspace(t.Context(), "b"), nil)
		c.wantKeyspace(withDefault, "", "", "")
		c.wantKeyspace(ambiguous, "", "", "")
	})
}

func TestARootAndItsIntermediateTakeNoClientsFromEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		long := strings.Repeat("n", 62)
		first, second := long+"1", long+"2"
		c := startNamed(t, first, second)
		for older := range 2 {
			root := etcdtest.NewAuthority(t, "root")
			cas := []*etcdtest.Authority{root, root.Intermediate("between")}
			client := c.ForeignTLS(cas[1], "app")
			c.Trust(first, cas[older])
			c.Trust(second, cas[1-older])
			c.wantKeyspace(client, "", "", first)
			c.Distrust(first)
			c.wantKeyspace(client, "", "", "")
			wantError(t, c.admin.MoveClients(t.Context(), second, cas[1-older].Certificate), nil)
			c.wantKeyspace(client, "", "", second)
		}
	})
}

func TestANodeThatHasMissedAKeyspaceLeadsItsClientsToNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var link lossySocket
		ctx, ca := t.Context(), etcdtest.NewAuthority(t, "theirs")
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, TLS: true, Host: func(cfg *flotilla.Config) {
			if cfg.NodeID == 3 {
				link.PacketConn, cfg.Conn = cfg.Conn, &link
			}
		}})
		c.Trust("default", ca)
		link.dropAll.Store(true)
		time.Sleep(5 * time.Second) // for elections
		admin := admintest.Of(c.Node(1).Host)
		mustValue(admin.CreateKeyspace(ctx, "staging"))
		wantError(t, admin.CopyTrust(ctx, "staging", ca.Certificate), nil)
		link.dropAll.Store(false)
		client := c.Dial(3, "staging", etcdtest.WithTLS(c.ForeignTLS(ca, "app")))
		eventuallyEquals(t, nil, func() error { return tryPut(ctx, client, "k", "v") })
		wantValue(t, c.Dial(1, "default"), "k", "")
	})
}

func TestTrustTakesOverNoClientsOfADeletedKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ca := startNamed(t, "prod", "staging"), etcdtest.NewAuthority(t, "theirs")
		client := c.ForeignTLS(ca, "app")
		c.Trust("staging", ca)
		wantError(t, c.admin.DeleteKeyspace(t.Context(), "staging"), nil)
		c.Trust("prod", ca)
		c.wantKeyspace(client, "", "", "")
		c.wantKeyspace(client, "service.etcd.test", "", "")
		c.wantKeyspace(client, "prod.etcd.test", "", "prod")
		wantError(t, c.admin.MoveClients(t.Context(), "prod", ca.Certificate), nil)
		c.wantKeyspace(client, "", "", "prod")
	})
}

func TestClientsOfACAWithoutAHomeMustNameAKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, root := startNamed(t, "prod", "staging"), etcdtest.NewAuthority(t, "theirs")
		intermediate := root.Intermediate("issuing")
		c.Trust("prod", intermediate)
		wantError(t, c.admin.ClearHome(t.Context(), "staging", root.Certificate), nil)
		for _, ca := range []*etcdtest.Authority{root, intermediate} {
			client := c.ForeignTLS(ca, "app")
			c.wantKeyspace(client, "", "", "")
			c.wantKeyspace(client, "staging.etcd.test", "", "staging")
			c.wantKeyspace(client, "", "app@staging", "staging")
		}
		c.wantKeyspace(c.ForeignTLS(intermediate, "app"), "prod.etcd.test", "", "prod")
	})
}

// Without a leader of group 0, a node cannot tell whether a keyspace was created beyond a
// partition.
func TestWithoutGroup0OnlyAConfirmedHostStandsForTheCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{
			Nodes: 5,
			TLS:   true,
			Host:  func(c *flotilla.Config) { c.Replication = 5 },
		})
		ca := etcdtest.NewAuthority(t, "theirs")
		c.Trust("default", ca)
		read := func(host string) error {
			kv := pb.NewKVClient(dialAs(c, c.ForeignTLS(ca, "app"), host))
			return errOf(kv.Range(t.Context(), &pb.RangeRequest{Key: []byte("k"), Serializable: true}))
		}
		wantError(t, read("service.etcd.test"), nil)
		for id := range flotilla.NodeID(3) {
			c.Kill(3 + id)
		}

		time.Sleep(10 * time.Second)
		if read("staging.etcd.test") == nil {
			t.Error("a client that dials staging reads default")
		}
		c.Kill(2)
		time.Sleep(10 * time.Second)
		wantError(t, read("service.etcd.test"), nil)
	})
}

func TestALoadBalancersHostWorksAfterAColdStartWithoutGroup0(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 5, TLS: true})
		ca := etcdtest.NewAuthority(t, "theirs")
		c.Trust("default", ca)
		time.Sleep(10 * time.Second) // until group 0 has five voters
		view := c.Node(1).Host.View()
		id, _ := view.Keyspace("default")
		g, _ := view.FindGroup(id)
		survivors := g.Members.Voters[:2]
		write := func(host string) error {
			etcdcaller.AddHostNames(t, c, survivors[0], "balancer.test", "new.test")
			conf := c.ForeignTLS(ca, "app")
			conf.ServerName = host
			return tryPut(
				t.Context(),
				c.Dial(survivors[0], "default", etcdtest.WithTLS(conf), grpc.WithAuthority(host)),
				"k",
				"v",
			)
		}
		hosts := []string{"service.etcd.test", "balancer.test"}
		for _, host := range hosts {
			wantError(t, write(host), nil)
		}

		time.Sleep(2 * time.Second) // until the names are stored
		for id := range flotilla.NodeID(5) {
			c.Kill(1 + id)
		}

		for _, id := range survivors {
			c.Restart(id)
		}
		time.Sleep(20 * time.Second)
		for _, host := range hosts {
			if err := write(host); err != nil {
				t.Errorf("%s: %v", host, err)
			}
		}
		if write("new.test") == nil {
			t.Error("a host that group 0 has never confirmed leads to default")
		}
	})
}

// unfinalized makes a cluster that stays at the upgrade level of the last release.
func unfinalized(t testing.TB) testing.TB {
	return probed{t, &probe.Node{TopLevel: level.MinServing}}
}
