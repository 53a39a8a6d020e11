package etcd_test

import (
	"crypto/tls"
	"io"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"

	"flotilla/quictransport/pki"
	"flotilla/server/etcd/etcdtest"
)

func tenantOf(keyspace string) pki.Rights {
	return pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: keyspace}
}

// dialAs connects to node 1 under another name.
func dialAs(c *etcdtest.Cluster, config *tls.Config, host string) *grpc.ClientConn {
	return c.Dial(1, "", grpc.WithTransportCredentials(credentials.NewTLS(config)), grpc.WithAuthority(host))
}

func TestCertificateAndNameChooseTheKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		all := pki.AllRights()
		for _, name := range []string{"default", "a", "etcd"} {
			c.Create(name)
			wantError(t, tryPut(ctx, c.Dial(1, name), "name", name), nil)
		}

		hosts := []string{
			mustValue(url.Parse(c.URL(1))).Hostname(),
			"etcd.test",
			"*.etcd.test",
			"balancer.test",
			"a.test",
		}
		wantError(
			t,
			c.Node(1).Host.TLS().Swap(mustValue(mustValue(c.CA.IssueNode("test", 1, hosts, time.Hour)).Credentials())),
			nil,
		)
		for _, x := range []struct {
			rights     pki.Rights
			host, want string
		}{
			{all, c.Node(1).Addr, "default"},
			{all, "etcd.test", "default"},
			{all, "balancer.test", "default"},
			{all, "A.etcd.test:1", "a"},
			{all, "a.test", "a"},
			{tenantOf("a"), c.Node(1).Addr, "a"},
			{tenantOf("a"), "balancer.test", "a"},
			{tenantOf("a"), "no-keyspace.etcd.test", "a"},
		} {
			for range 2 { // the second time as a client that has synced its endpoints
				conn := dialAs(c, c.ClientTLS(x.rights), x.host)
				got := mustValue(pb.NewKVClient(conn).Range(ctx, everyKey())).Kvs[0].Value
				if string(got) != x.want {
					t.Errorf("%v reaches %s", x, got)
				}
				members := mustValue(pb.NewClusterClient(conn).MemberList(
					ctx,
					&pb.MemberListRequest{Linearizable: true},
				)).Members
				x.host = strings.TrimPrefix(members[0].ClientURLs[0], "https://")
			}
		}

		putAs := func(config *tls.Config) error { return tryPut(ctx, dialAs(c, config, "a.etcd.test"), "k", "v") }
		wantCode(t, tryPut(ctx, c.Dial(1, "typo"), "k", "v"), codes.NotFound, `"typo"`)
		wantCode(t, putAs(c.ClientTLS(tenantOf("gone"))), codes.NotFound, `"gone"`)
		wantCode(t, putAs(c.ClientTLS(pki.Rights{Scope: pki.ScopeMetrics})), codes.PermissionDenied, "metrics")
		wantCode(
			t,
			putAs(&tls.Config{RootCAs: c.ClientTLS(all).RootCAs}),
			codes.Unauthenticated,
			"no client certificate",
		)
	})
}

func TestReadOnlyCertificateChangesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		reader := pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "default", ReadOnly: true}
		wantError(
			t,
			tryPut(t.Context(), dialAs(c, c.ClientTLS(reader), etcdtest.Domain), "k", "v"),
			rpctypes.ErrGRPCPermissionDenied,
		)
		client := c.HTTPClient(c.ClientTLS(reader))
		for request, want := range map[string]int{
			`kv/range {"key":"aw=="}`:                               200,
			`kv/txn {"success":[{"request_range":{"key":"aw=="}}]}`: 200,
			`maintenance/alarm {}`:                                  200,
			`kv/put {"key":"aw=="}`:                                 403,
			`kv/deleterange {"key":"aw=="}`:                         403,
			`kv/compaction {"revision":1}`:                          403,
			`lease/grant {"TTL":9}`:                                 403,
			`kv/txn {"success":[{"request_txn":{"failure":[{"request_put":{"key":"aw=="}}]}}]}`: 403,
			`lease/revoke {"ID":1}`:                                        403,
			`kv/lease/revoke {"ID":1}`:                                     403,
			`lease/keepalive {"ID":1}`:                                     403,
			`lease/timetolive {"ID":1}`:                                    200,
			`lock/lock {"name":"aw=="}`:                                    403,
			`lock/unlock {"key":"aw=="}`:                                   403,
			`maintenance/defragment {}`:                                    403,
			`lease/leases {}`:                                              200,
			`election/campaign {"name":"aw=="}`:                            403,
			`election/proclaim {}`:                                         403,
			`election/resign {}`:                                           403,
			`kv/txn {"failure":[{"request_delete_range":{"key":"aw=="}}]}`: 403,
			`maintenance/alarm {"action":"DEACTIVATE"}`:                    403,
			`maintenance/alarm {"action":"ACTIVATE","alarm":"NOSPACE"}`:    403,
		} {
			path, body, _ := strings.Cut(request, " ")
			response := mustValue(client.Do(mustValue(httpRequest(c, "POST /v3/"+path, body))))
			text := mustValue(io.ReadAll(response.Body))
			if response.Body.Close() != nil || response.StatusCode != want {
				t.Errorf("%s: %s %s", request, response.Status, text)
			}
		}
	})
}

func TestConnectionEndsWithItsCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		var stream pb.Lease_LeaseKeepAliveClient
		eventuallyEquals(t, nil, func() (err error) {
			config := c.ClientTLS(pki.AllRights())
			brief, err := mustValue(c.CA.IssueClient("test", 20*time.Second)).Credentials()
			// an earlier connection would be closed to check for a renewal
			time.Sleep(16 * time.Second)
			if err == nil {
				config.Certificates[0] = brief.Certificate
				stream, err = idleStream(t.Context(), dialAs(c, config, etcdtest.Domain))
			}
			return err
		})
		wantCode(t, errOf(stream.Recv()), codes.Unavailable, "")
	})
}
