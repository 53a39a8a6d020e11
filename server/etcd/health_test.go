//go:build integration

package etcd_test

import (
	"crypto/tls"
	"errors"
	"net/http"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"flotilla"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// A load balancer reaches no keyspace, and still must learn that a node has lost the majority.
func TestHealthWithoutAKeyspaceNeedsAMajority(t *testing.T) {
	for name, certificate := range map[string]func(*etcdtest.Cluster) *tls.Config{
		"no certificate": (*etcdtest.Cluster).AnonymousTLS,
		"the role metrics": func(c *etcdtest.Cluster) *tls.Config {
			return c.ClientTLS(pki.Rights{Scope: pki.ScopeMetrics})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { checkHealthNeedsAMajority(t, certificate) })
		})
	}
}

func checkHealthNeedsAMajority(t *testing.T, certificate func(*etcdtest.Cluster) *tls.Config) {
	c := etcdtest.Simulate(t, etcdtest.Options{
		Nodes:  2,
		TLS:    true,
		Server: func(c *etcd.Config) { c.Passwords = true },
	})
	balancer := c.HTTPClient(certificate(c))
	code := func(path string) int {
		answer := mustValue(balancer.Get(c.URL(1) + path))
		defer answer.Body.Close()
		return answer.StatusCode
	}
	eventuallyEquals(t, nil, func() error {
		if code("/health") != http.StatusOK {
			return errors.New("not healthy")
		}
		return nil
	})
	c.Kill(2)
	for path, want := range map[string]int{
		"/health":                   http.StatusServiceUnavailable,
		"/health?serializable=true": http.StatusOK,
	} {
		if got := code(path); got != want {
			t.Errorf("%s without a majority: %d, want %d", path, got, want)
		}
	}
}

// HAProxy checks with OPTIONS, unless it is told a method.
func TestAHealthCheckByOptionsGetsTheTrueStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 2})
		wantChecks := func(code int) {
			for _, path := range []string{"/health", "/readyz", "/readyz/linearizable_read"} {
				wantHTTP(t, c, mustValue(httpRequest(c, "OPTIONS "+path, "")), code, "")
			}
		}
		wantChecks(http.StatusOK)
		c.Kill(2)
		wantChecks(http.StatusServiceUnavailable)

		for _, path := range []string{"/", "/livez", "/v3/kv/put"} {
			wantHTTP(t, c, mustValue(httpRequest(c, "OPTIONS "+path, "")), http.StatusOK, "")
		}
		preflight := mustValue(httpRequest(c, "OPTIONS /health", ""))
		preflight.Header.Set("Origin", c.URL(1))
		wantHTTP(t, c, preflight, http.StatusOK, "")
	})
}

// Any member answers a read for a node without a replica, but only the leader takes its writes.
func TestHealthChecksFailOnlyAtANodeThatCannotWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 4})
		time.Sleep(time.Minute) // for the leader to settle
		view := c.Node(1).Host.View()
		id, _ := view.Keyspace("default")
		group, _ := view.FindGroup(id)
		leader := c.Leader("default")
		outsider := slices.DeleteFunc(c.Running(), group.Hosted)[0]
		follower := slices.DeleteFunc(slices.Clone(group.Voters), func(n flotilla.NodeID) bool { return n == leader })[0]

		client := c.HTTPClient(nil)
		passes := func(node flotilla.NodeID, path string) bool {
			answer := mustValue(client.Get(c.URL(node) + path))
			defer answer.Body.Close()
			return answer.StatusCode == http.StatusOK
		}
		want := func(node flotilla.NodeID, writable bool) {
			t.Helper()
			conn := c.Dial(node, "default")
			health := mustValue(healthpb.NewHealthClient(conn).Check(t.Context(), &healthpb.HealthCheckRequest{}))
			for check, passed := range map[string]bool{
				"a put":   tryPut(t.Context(), conn, "k", "v") == nil,
				"/health": passes(node, "/health"),
				"/readyz": passes(node, "/readyz"),
				"gRPC":    health.Status == healthpb.HealthCheckResponse_SERVING,
			} {
				if passed != writable {
					t.Errorf("%s at node %d has passed: %v", check, node, passed)
				}
			}
			bare := healthpb.NewHealthClient(c.Dial(node, "", grpc.WithAuthority("127.0.0.1")))
			if mustValue(bare.Check(t.Context(), &healthpb.HealthCheckRequest{})).Status != healthpb.HealthCheckResponse_SERVING {
				t.Errorf("node %d fails a gRPC check that names no keyspace", node)
			}
			if !passes(node, "/health?serializable=true") || !passes(node, "/livez") {
				t.Errorf("node %d fails a check that needs no leader", node)
			}
		}
		want(outsider, true)

		heal := c.CutPath(outsider, follower)
		time.Sleep(10 * time.Second)
		want(outsider, true)
		heal()
		time.Sleep(10 * time.Second)

		heal = c.CutPath(outsider, leader)
		time.Sleep(10 * time.Second)
		want(outsider, false)
		want(follower, true)
		heal()
		time.Sleep(10 * time.Second)
		want(outsider, true)
	})
}
