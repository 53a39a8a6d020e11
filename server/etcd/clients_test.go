//go:build integration

package etcd_test

import (
	"context"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"flotilla"
	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/testutil/etcdcaller"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// reportOn returns what node 1 gathers on the keyspace "default", with keys.
func reportOn(t *testing.T, c *etcdtest.Cluster, nodes ...flotilla.NodeID) diagnose.Report {
	synctest.Wait()
	host := c.Node(1).Host
	id, _ := host.View().Keyspace("default")
	return diagnose.Gather(t.Context(), host, nodes, diagnose.Query{Group: id, Keys: true})
}

func TestClientsAreGatheredFromAllNodesAndProtocols(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{
			Nodes: 2, TLS: true, Host: func(c *flotilla.Config) { c.Replication = 1 },
			Server: func(c *etcd.Config) { c.Passwords, c.SlowRequest = true, time.Nanosecond },
		})
		enableAuth(t, c, "default", "app")
		wantError(t, tryPut(t.Context(), c.Dial(1, "default"), "app/a", "secret"), nil)
		both := []flotilla.NodeID{1, 2}
		for _, node := range both {
			for _, p := range etcdcaller.Protocols {
				l := p.Connect(t, etcdcaller.At(c, c.Node(node).Addr, c.AnonymousTLS()), "")
				wantError(t, l.LogIn("app"), nil)
				wantError(
					t,
					l.Call(
						etcdcaller.RangeMethod,
						l.Token,
						&pb.RangeRequest{Key: []byte("app/"), RangeEnd: []byte("app0")},
						&pb.RangeResponse{},
					),
					nil,
				)
			}
		}

		r, keys := reportOn(t, c, both...), int64(0)
		for _, client := range r.Clients {
			if client.User == "app" && slices.Equal(client.Nodes, both) &&
				client.Reads[0].Range == `prefix "app/"` && client.Agent != "" {
				keys += client.Keys
			}
		}

		text := fmt.Sprint(r)
		if keys != 6 || r.Missing != nil || strings.Contains(text, "secret") || strings.Contains(text, "password") {
			t.Errorf("want six lists of one key by app, and no secret: %+v", r)
		}
		if strings.Contains(fmt.Sprint(r.Slow), "Authenticate") {
			t.Errorf("an ordinary login counts as slow: %+v", r.Slow)
		}

		noReplica := 3 - c.Leader("default")
		slow := reportOn(t, c, noReplica).Slow
		if !strings.Contains(fmt.Sprint(slow), "forwarded") || strings.Contains(fmt.Sprint(slow), "quorum") {
			t.Errorf("the node without a replica reports %+v", slow)
		}

		hidden := diagnose.Gather(t.Context(), c.Node(1).Host, both, diagnose.Query{Group: c.Create("default")})
		if len(hidden.Slow) == 0 || strings.Contains(fmt.Sprint(hidden), "app/") {
			t.Errorf("without keys: %+v", hidden)
		}

		c.Kill(2)
		if r := reportOn(t, c, both...); !slices.Equal(r.Missing, both[1:]) || len(r.Clients) == 0 {
			t.Errorf("with node 2 down: %+v", r)
		}
	})
}

func TestSlowRequestsSayWhereTheTimeWent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{Server: oneWriteAtATime})
		client := func(name string) *grpc.ClientConn {
			return c.Dial(1, "default", grpc.WithUserAgent(name), grpc.WithStaticStreamWindowSize(64<<10))
		}
		fillMiB(t, client("filler"), 1)
		watching, stop := context.WithCancel(ctx)
		watchFrom(watching, client("watcher"), 0)

		blocked, resume := blockMachine(c.Node(1), c.Create("default"))
		first := client("first")
		go func() { wantError(t, tryPut(ctx, first, "a", "v"), nil) }()
		<-blocked
		shortDeadline, cancel := context.WithTimeout(ctx, etcd.DefaultSlowRequest/2)
		defer cancel()

		_ = tryPut(shortDeadline, client("hasty"), "b", "v") // its error is in the report
		time.Sleep(time.Second)
		resume()

		download := unreadList(ctx, client("reader"))
		time.Sleep(time.Second)
		wantError(t, download.RecvMsg(&pb.RangeResponse{}), nil)
		stop()
		time.Sleep(time.Second)

		r, got := reportOn(t, c, 1), ""
		for _, s := range r.Slow {
			// which may have waited for the first election
			if name := strings.Fields(s.Agent)[0]; name != "filler" {
				got += fmt.Sprintf("%s %s %s %s %s; ", name, s.Method, s.Range, s.Spent[0].Phase, s.Error)
			}
		}

		want := `reader Range all keys sending ; first Put "a" apply ; hasty Put "b" admission context deadline exceeded; `
		if got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
		if !slices.ContainsFunc(r.Clients, func(c diagnose.Client) bool {
			return c.Watches == 1 && c.SentBytes > 0 && c.TimeUS == 0
		}) {
			t.Errorf("the watcher is missing: %+v", r.Clients)
		}
	})
}

func TestAClientsExpiringCertificateIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		ca := etcdtest.NewAuthority(t, "theirs")
		c.Trust("default", ca)
		connect := func() *grpc.ClientConn {
			conn := c.Dial(1, "default", etcdtest.WithTLS(c.ForeignTLS(ca, "app", func(cert *x509.Certificate) {
				cert.NotBefore, cert.NotAfter = time.Now(), time.Now().Add(20*time.Second)
			})))
			wantError(t, tryPut(t.Context(), conn, "k", "v"), nil)
			return conn
		}
		old := connect()
		wantNotice(t, c, "")
		time.Sleep(16 * time.Second)
		wantNotice(t, c, "") // It was sent away, and may have renewed its certificate.
		wantError(t, tryPut(t.Context(), old, "k", "v"), nil)
		wantNotice(t, c, "a client of keyspace default uses node 1 with a certificate that expires")
		time.Sleep(time.Second)
		got := reportOn(t, c, 1).Certificates
		if len(got) != 1 || got[0].Name != "app" || !got[0].Overdue || got[0].Connections != 1 {
			t.Errorf("certificates %+v", got)
		}

		registry := prometheus.NewPedanticRegistry()
		registry.MustRegister(c.Node(1).Server.Collector())
		if got := mustValue(registry.Gather()); len(got) != 3 ||
			got[0].Metric[0].Label[0].GetValue() != "default" ||
			got[1].Metric[0].Gauge.GetValue() != 1 {
			t.Errorf("metrics %v", got)
		}

		wantError(t, old.Close(), nil)
		time.Sleep(time.Second)
		wantNotice(t, c, "client_certificate")
		connect()
		wantNotice(t, c, "")
	})
}
