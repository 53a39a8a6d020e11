package etcd_test

import (
	"bufio"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	"flotilla"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// scrape returns the values of a keyspace's /metrics, by name and labels.
func scrape(t *testing.T, c *etcdtest.Cluster, node flotilla.NodeID, keyspace string) map[string]float64 {
	t.Helper()
	r := mustValue(http.NewRequestWithContext(t.Context(), http.MethodGet, c.URL(node)+"/metrics", nil))
	r.Host = keyspace + ".example"
	response := mustValue(c.HTTPClient(nil).Do(r))
	defer response.Body.Close()
	kind := response.Header.Get("Content-Type")
	if response.StatusCode != http.StatusOK || !strings.HasPrefix(kind, "text/plain") {
		t.Fatalf("/metrics says %s, as %s", response.Status, kind)
	}
	values := map[string]float64{}
	for lines := bufio.NewScanner(response.Body); lines.Scan(); {
		if name, value, _ := strings.Cut(lines.Text(), " "); name != "#" {
			values[name] = mustValue(strconv.ParseFloat(value, 64))
		}
	}
	return values
}

// awaitMetrics waits for the wanted values. A call is counted a moment after its client has the
// response.
func awaitMetrics(t *testing.T, c *etcdtest.Cluster, node flotilla.NodeID, keyspace string, want map[string]float64) {
	t.Helper()
	eventuallyEquals(t, nil, func() error {
		got := scrape(t, c, node, keyspace)
		for name, value := range want {
			if have, found := got[name]; !found || have != value {
				return fmt.Errorf("%s at node %d: %s is %v (there: %t), want %v",
					keyspace, node, name, have, found, value)
			}
		}
		return nil
	})
}

func TestMetricsAreThoseOfOneKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		c.Create("quiet")
		c.Create("busy")
		conn := c.Dial(1, "busy")
		for _, key := range []string{"a", "b", "c"} {
			wantError(t, tryPut(t.Context(), conn, key, "value"), nil)
		}

		wantError(t, tryPut(t.Context(), conn, "", "value"), rpctypes.ErrGRPCEmptyKey)
		watch := mustValue(pb.NewWatchClient(conn).Watch(t.Context()))
		wantError(
			t,
			watch.Send(&pb.WatchRequest{
				RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("a")}},
			}),
			nil,
		)
		status := mustValue(pb.NewMaintenanceClient(conn).Status(t.Context(), &pb.StatusRequest{}))

		const (
			put     = `grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"}`
			streams = `grpc_server_started_total{grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}`
		)
		awaitMetrics(t, c, 1, "busy", map[string]float64{
			"etcd_server_has_leader":                                       1,
			"etcd_server_is_leader":                                        1,
			"etcd_debugging_mvcc_keys_total":                               3,
			"etcd_debugging_mvcc_watcher_total":                            1,
			"etcd_mvcc_db_total_size_in_bytes":                             float64(status.DbSize),
			"etcd_server_quota_backend_bytes":                              float64(status.DbSizeQuota),
			"etcd_server_proposals_pending":                                0,
			"etcd_server_proposals_failed_total":                           0,
			streams:                                                        1,
			"etcd_network_client_grpc_received_bytes_total":                3*10 + 7 + 5,
			"grpc_server_started_total{" + put:                             4,
			"grpc_server_handling_seconds_count{" + put:                    4,
			`grpc_server_handled_total{grpc_code="OK",` + put:              3,
			`grpc_server_handled_total{grpc_code="InvalidArgument",` + put: 1,
			`grpc_server_handled_total{grpc_code="Unavailable",` + put:     0,
		})
		awaitMetrics(t, c, 1, "quiet", map[string]float64{
			"etcd_server_has_leader":                        1,
			"etcd_debugging_mvcc_keys_total":                0,
			"etcd_debugging_mvcc_watcher_total":             0,
			streams:                                         0,
			"etcd_network_client_grpc_received_bytes_total": 0,
			"etcd_network_client_grpc_sent_bytes_total":     0,
		})
	})
}

// The alert for a missing leader needs a scrape that succeeds without one.
func TestMetricsShowALostLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3})
		leader := c.Leader("default")
		follower, other := leader%3+1, (leader+1)%3+1
		awaitMetrics(t, c, follower, "default", map[string]float64{"etcd_server_has_leader": 1})
		c.Kill(leader)
		c.Kill(other)
		awaitMetrics(t, c, follower, "default", map[string]float64{
			"etcd_server_has_leader": 0,
			"etcd_server_is_leader":  0,
		})
		const changes = "etcd_server_leader_changes_seen_total"
		before := scrape(t, c, follower, "default")[changes]
		c.Restart(other)
		awaitMetrics(t, c, follower, "default", map[string]float64{"etcd_server_has_leader": 1})
		if after := scrape(t, c, follower, "default")[changes]; after <= before {
			t.Errorf("%s went from %v to %v over an election", changes, before, after)
		}
	})
}

func TestAnAnonymousCallerScrapesWithAPassword(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		c.Create("locked")
		owner := c.Dial(1, "locked")
		enableAuth(t, c, "locked", "prometheus")
		// no login on a plain loopback port
		awaitMetrics(t, c, 1, "locked", map[string]float64{"etcd_debugging_mvcc_keys_total": 0})

		url := "http://" + anotherPort(t, c, c.Node(1), etcd.Config{UnsafePlain: true}).Addr + "/metrics"
		want := func(name, password string, code int, text string) {
			t.Helper()
			r := mustValue(http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil))
			if name != "" {
				r.SetBasicAuth(name, password)
			}
			wantHTTP(t, c, r, code, text)
		}
		const failed = "authentication failed"
		password := passwordOf("prometheus")
		want("", "", http.StatusBadRequest, "user name is empty")
		for range 2 { // the second time, the password is remembered
			want("prometheus@locked", password, http.StatusOK, "etcd_server_quota_backend_bytes")
			want("prometheus@locked", "wrong", http.StatusBadRequest, failed)
		}

		for _, name := range []string{"root@locked", "prometheus", "prometheus@missing"} {
			want(name, password, http.StatusBadRequest, failed)
		}
		root := metadata.AppendToOutgoingContext(
			t.Context(), "token", mustValue(logIn(t.Context(), owner, "root", passwordOf("root"))),
		)
		mustValue(pb.NewAuthClient(owner).UserChangePassword(
			root,
			&pb.AuthUserChangePasswordRequest{Name: "prometheus", Password: "new"},
		))
		want("prometheus@locked", password, http.StatusBadRequest, failed)
	})
}
