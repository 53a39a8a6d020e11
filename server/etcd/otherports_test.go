//go:build integration

package etcd_test

import (
	"crypto/tls"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
	"flotilla/server/etcd/etcdtest"
)

func TestTheNativePortWarnsOnlyOfACertificateThatIsNotRenewed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true, Complete: true})
		admin := c.Client()
		cluster := c.Node(1).Host.TLS().Current().Name.Cluster
		issue := func(validity time.Duration) *pki.Credentials {
			return mustValue(mustValue(c.CA.IssueClient(cluster, validity)).Credentials())
		}
		dial := func(conf *tls.Config) *client.Client {
			cfg := c.NativeConfig(1, pki.AllRights())
			cfg.TLS = conf
			native := mustValue(client.Dial(t.Context(), cfg))
			t.Cleanup(func() { _ = native.Close() })
			return native
		}
		warnings := func(asker *client.Client) string {
			return fmt.Sprint(mustValue(asker.Survey(t.Context())).Findings)
		}

		source := pki.NewSource(issue(40 * time.Second))
		renewing := dial(source.DialNodeAcrossReloads(protocol.ALPN, wire.NoNode))
		for second := range 45 {
			if second == 26 {
				wantError(t, source.Swap(issue(time.Hour)), nil)
			}
			if found := warnings(renewing); strings.Contains(found, "client_certificate") {
				t.Fatalf("after %d s, a client that renews has caused %s", second, found)
			}
			time.Sleep(time.Second)
		}

		forgotten := issue(40 * time.Second)
		late := dial(pki.NewSource(forgotten).DialNode(protocol.ALPN, wire.NoNode))
		time.Sleep(33 * time.Second)
		if found := warnings(late); !strings.Contains(found, forgotten.Certificate.Leaf.SerialNumber.Text(16)) {
			t.Errorf("a client that does not renew has caused only %s", found)
		}
		registry := prometheus.NewPedanticRegistry()
		registry.MustRegister(c.Node(1).Server.Collector())
		if got := mustValue(registry.Gather())[0]; got.Metric[0].Gauge.GetValue() != 1 {
			t.Errorf("the metric is %v", got)
		}

		wantError(t, admin.RevokeCertificate(t.Context(), forgotten.Certificate.Leaf), nil)
		if found := warnings(admin); strings.Contains(found, "client_certificate") {
			t.Errorf("a revoked certificate still causes %s", found)
		}
	})
}
