//go:build long

package moving

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func init() { programs = append(programs, rig.Etcd35, rig.Etcd36) }

// TestFollowingThroughRollingUpgrades upgrades three members from etcd 3.4 to 3.7 under writes.
// flotilla is restarted in each mixed state, so that it talks to the first URL, whose member is the
// first to be upgraded.
func TestFollowingThroughRollingUpgrades(t *testing.T) {
	for _, auth := range []bool{false, true} {
		t.Run(fmt.Sprint("auth=", auth), func(t *testing.T) {
			t.Parallel()
			w := newMigration(t, setup{source: etcd34, sourceNodes: 3})
			source, first, last := w.source, w.source.Members[0], w.source.Members[2]
			if auth {
				source.enableAuth()
			}

			w.follow()
			stopWriters := w.keepWriting()
			pollMixed := func() {
				w.target.restart(w.target.Members...)
				w.awaitRevision()
				// it asks for users and roles at once, and not at the next poll
				w.target.admin("keyspace", "compare", name)
				w.requireAlive()
			}

			source.upgrade(first, rig.Etcd35)
			pollMixed()
			// the rollback applies all that has entered the log meanwhile
			source.upgrade(first, rig.DebianEtcd)
			source.upgrade(first, rig.Etcd35)
			source.upgrade(source.Members[1], rig.Etcd35)
			source.kill(last) // every member that answers has 3.5
			pollMixed()
			source.upgrade(last, rig.DebianEtcd)
			source.upgrade(last, rig.Etcd35)
			source.awaitClusterVersion("3.5")

			for _, next := range []struct {
				version string
				build   *rig.Program
			}{{"3.6", rig.Etcd36}, {"3.7", rig.Etcd}} {
				source.upgrade(first, next.build)
				source.retry("a role", func(ctx context.Context, c *clientv3.Client) error {
					_, err := c.RoleAdd(ctx, fmt.Sprint("added-", time.Now().UnixNano()))
					return err
				})
				pollMixed()
				source.upgrade(source.Members[1], next.build)
				source.upgrade(last, next.build)
				source.awaitClusterVersion(next.version)
			}

			stopWriters()
			final := w.requireEqual()
			w.target.admin("keyspace", "compare", name)
			if result := w.switchOver(); result.Final != final {
				t.Errorf("the switch was at revision %d, and the source had %d", result.Final, final)
			}
			w.target.put("switched", "yes")
			w.requireAlive()
		})
	}
}

// keepWriting puts keys at the source until stop is called. stop fails the test if an acknowledged
// key is missing in the keyspace.
func (w *migration) keepWriting() (stop func()) {
	ctx, cancel := context.WithCancel(w.t.Context())
	client, acknowledged := w.source.client(), make(chan []string)
	go func() {
		var keys []string
		for i := 0; testbed.Sleep(ctx, 20*time.Millisecond); i++ {
			limited, cancel := context.WithTimeout(w.t.Context(), time.Second)
			if _, err := client.Put(limited, numberedKey(i), "v"); err == nil {
				keys = append(keys, numberedKey(i))
			}
			cancel()
		}
		select {
		case acknowledged <- keys:
		case <-w.t.Context().Done():
		}
	}()
	w.t.Cleanup(cancel)
	return func() {
		cancel()
		keys, copied := <-acknowledged, map[string]bool{}
		w.awaitRevision()
		r, err := w.target.client().Get(w.boundedContext(), "", clientv3.WithPrefix(), clientv3.WithSerializable())
		must(w.t, err)
		for _, kv := range r.Kvs {
			copied[string(kv.Key)] = true
		}

		for _, key := range keys {
			if !copied[key] {
				w.t.Fatalf("%s was acknowledged, and the keyspace lacks it", key)
			}
		}

		w.t.Logf("%d puts were acknowledged", len(keys))
		if len(keys) == 0 {
			w.t.Fail()
		}
	}
}

// upgrade restarts a member of etcd with another program, and waits until it has applied the
// whole log.
func (s *site) upgrade(m *rig.Member, to *rig.Program) {
	s.t.Helper()
	bin, err := to.Path()
	must(s.t, err)
	if m.Started() {
		must(s.t, m.Stop(s.w.boundedContext()))
	}

	must(s.t, m.StartWith(testbed.Launch{Bin: bin}))
	s.w.within(rig.Timeout, fmt.Sprint("member ", m.ID, " as ", to.Name), func(ctx context.Context) error {
		s.w.requireAlive()
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		conn := s.conn(m)
		defer conn.Close()
		// etcd 3.4 answers /health through an entry of API v2, at which 3.6 panics. A read checks
		// its login only after it has waited for the log.
		_, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("any")})
		if !errors.Is(err, rpctypes.ErrGRPCUserEmpty) {
			return err
		}
		return nil
	})
}

func (s *site) awaitClusterVersion(version string) {
	s.t.Helper()
	for _, m := range s.Members {
		s.w.within(rig.Timeout, "the cluster version "+version, func(ctx context.Context) error {
			request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+m.Addr+"/version", nil)
			must(s.t, err)
			response, err := http.DefaultClient.Do(request)
			if err != nil {
				return err
			}
			defer response.Body.Close()
			var got struct{ EtcdCluster string }
			if err := json.NewDecoder(response.Body).Decode(&got); err != nil ||
				strings.HasPrefix(got.EtcdCluster, version) {
				return err
			}
			return fmt.Errorf("member %d has %s", m.ID, got.EtcdCluster)
		})
	}
}

// requireAlive fails the test if a member of the source has ended by itself.
func (w *migration) requireAlive() {
	w.t.Helper()
	for _, m := range w.source.running() {
		if !m.Running() {
			w.t.Fatalf("member %d of the source has died: see %s", m.ID, m.Log())
		}
	}
}
