//go:build e2e

package integration

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"flotilla"
	"flotilla/catalog"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
	"flotilla/server/etcd/etcdtest"
)

const (
	// Three of these nodes die. The three survivors can take all replicas.
	outageNodes   = 6
	outageTenants = 4
	// maxGap is how long a keyspace with a quorum may fail its client after nodes have stopped or
	// started, and how long a running node may be unready.
	maxGap = 30 * time.Second
	// maxLag is how far the backup of a keyspace with a quorum may be behind.
	maxLag = 10 * time.Second
	// heartbeatLapse is how much longer the backup waits after a crash of all nodes.
	heartbeatLapse = 25 * time.Second
	// maxRepair is how long the recovery may take, and then the replacement of the dead voters.
	maxRepair = 3 * time.Minute
)

// TestOneCommandRecoversAllOnFakeTime has the scenarios of TestOneCommandRecoversAll in which
// minutes must pass. Three of the five voters of group 0 die, and its leader is among them. Tenants
// that keep their quorum must go on serving, and the recovery must bring back the others.
func TestOneCommandRecoversAllOnFakeTime(t *testing.T) {
	// Each of these saves a part of the CPU time.
	t.Setenv("TMPDIR", testenv.FastDir())
	t.Setenv("GODEBUG", "tlsmlkem=0,tlsdemote256ecc=0")
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))

	t.Run("all survivors restart", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			o := startOutage(t)
			o.checkExports()
			for _, id := range o.survivors {
				// hands over its leaderships, as at SIGTERM
				must(t, o.Node(id).Host.Close(t.Context()))
				o.restart(id)
			}
			o.restart(o.survivors...)

			// Work for longer than a node that is alone would serve.
			for _, tenant := range o.withQuorum {
				must(t, tenant.putLeased(t.Context(), "app/brief", briefLease, briefSeconds))
			}
			o.workWhile(o.withQuorum, 20*time.Second, func() { time.Sleep(certauth.DefaultLimit + maxGap) })
			o.checkExports()
			o.audit(o.withQuorum)

			o.recoverAll()
			o.audit(o.tenants)
		})
	})

	t.Run("the dead nodes return", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			o := startOutage(t)
			o.recoverAll()
			o.workWhile(o.tenants, time.Second, o.returnDeadNodes)
			o.useNewKeyspace("after-return")
			o.audit(o.tenants)
		})
	})
}

// outage is a simulated cluster with tenants and a backup, whose group 0 loses its quorum.
type outage struct {
	*etcdtest.Cluster
	t               *testing.T
	bucket          string
	gone, survivors []flotilla.NodeID
	// withQuorum and withoutQuorum divide the tenants by what the loss leaves.
	tenants, withQuorum, withoutQuorum []*watchingWitness
}

// startOutage sets up the cluster, kills three nodes, and waits until the tenants with a quorum
// serve again.
func startOutage(t *testing.T) *outage {
	o := &outage{t: t, bucket: t.TempDir()}
	o.Cluster = etcdtest.Simulate(t, etcdtest.Options{
		Nodes: outageNodes,
		TLS:   true,
		// A long tick makes simulated minutes cheap.
		Host: func(c *flotilla.Config) { c.Heartbeat, c.ElectionTimeout = time.Second, 3*time.Second },
	})
	for i := range outageTenants {
		w := &witness{name: fmt.Sprint("tenant-", i), revisions: map[string]int64{}}
		o.Create(w.name)
		o.tenants = append(o.tenants, &watchingWitness{witness: w, events: map[int64]string{}})
	}
	must(t, o.Client().ConfigureBackup(t.Context(), catalog.Backup{To: o.bucket}))
	o.awaitVotersAmong(o.Running())
	o.chooseGone()

	// Each client uses a survivor, whether that has a replica of its keyspace or not.
	for i, tenant := range o.tenants {
		at := o.survivors[i%len(o.survivors)]
		tenant.conn = o.Dial(at, tenant.name, grpc.WithUnaryInterceptor(repeatIfUnavailable))
		must(t, tenant.furnish(t.Context()))
		must(t, tenant.putLeased(t.Context(), "app/kept-alive", renewedLease, renewedSeconds))
	}
	o.awaitService(o.tenants)

	for _, tenant := range o.withoutQuorum {
		tenant.lostAt = tenant.last
	}
	for _, id := range o.gone {
		o.Kill(id)
	}
	o.awaitService(o.withQuorum)
	return o
}

// await polls check until it returns nil, and fails the test if that takes longer than bound.
func (o *outage) await(what string, bound time.Duration, check func(context.Context) error) {
	o.t.Helper()
	if err := poll.Every(500*time.Millisecond).For(bound).Retry(o.t.Context(), check); err != nil {
		o.t.Fatalf("%s: not within %v: %v", what, bound, err)
	}
}

// awaitVotersAmong waits until no replica moves, and every group has all its voters on the nodes.
func (o *outage) awaitVotersAmong(nodes []flotilla.NodeID) {
	native := o.Client()
	o.await("all groups have their voters", maxRepair, func(ctx context.Context) error {
		status, err := native.Status(ctx)
		if err != nil {
			return err
		}
		for _, g := range status.Groups {
			want := 3
			if g.ID == 0 {
				want = min(5, len(nodes))
			}
			if g.Moving || len(g.Voters) != want || countAmong(g.Voters, nodes) != want {
				return fmt.Errorf("group %d has the voters %v, and wants %v", g.ID, g.Voters, g.WantedVoters)
			}
		}
		return nil
	})
}

func countAmong(ids, among []flotilla.NodeID) (count int) {
	for _, id := range ids {
		if slices.Contains(among, id) {
			count++
		}
	}
	return count
}

// chooseGone chooses the leader of group 0 and two more of its voters, so that some tenants keep
// their quorum and some lose it.
func (o *outage) chooseGone() {
	host := o.Node(1).Host
	group0, _ := host.Replica(0)
	for _, second := range group0.Members.Voters {
		for _, third := range group0.Members.Voters {
			o.gone = []flotilla.NodeID{group0.Leader, second, third}
			o.survivors = slices.DeleteFunc(o.Running(), func(id flotilla.NodeID) bool {
				return slices.Contains(o.gone, id)
			})
			o.withQuorum, o.withoutQuorum = nil, nil
			for _, tenant := range o.tenants {
				id, _ := host.View().Keyspace(tenant.name)
				group, _ := host.View().FindGroup(id)
				if countAmong(group.Voters, o.survivors) >= 2 {
					o.withQuorum = append(o.withQuorum, tenant)
				} else {
					o.withoutQuorum = append(o.withoutQuorum, tenant)
				}
			}
			if len(o.survivors) == outageNodes-3 && len(o.withQuorum) > 0 && len(o.withoutQuorum) > 0 {
				return
			}
		}
	}
	o.t.Fatal("every choice of nodes treats all tenants alike: raise outageTenants")
}

// awaitService waits until the survivors are ready, each of the tenants has taken a turn, and the
// bucket has the write of that turn.
func (o *outage) awaitService(tenants []*watchingWitness) {
	o.t.Helper()
	o.awaitTurns(tenants)
	o.awaitShipped(tenants)
}

// awaitTurns is awaitService without regard to the backup.
func (o *outage) awaitTurns(tenants []*watchingWitness) {
	o.t.Helper()
	o.await("the tenants serve", maxGap, func(ctx context.Context) error {
		if err := o.checkReady(); err != nil {
			return err
		}
		for _, tenant := range tenants {
			err := tenant.takeTurn(o.t.Context())
			if errors.Is(err, errRevisionFell) || errors.Is(err, errBrokenPromise) {
				o.t.Fatal(err)
			}
			if err != nil {
				return err
			}
		}
		return ctx.Err()
	})
}

// checkReady returns nil if every survivor asks for traffic.
func (o *outage) checkReady() error {
	probe := o.HTTPClient(o.ClientTLS(pki.AllRights()))
	defer probe.CloseIdleConnections()
	for _, id := range o.survivors {
		response, err := probe.Get(o.URL(id) + "/readyz")
		if err != nil {
			return err
		}
		_ = response.Body.Close() // only the status matters
		if response.StatusCode != http.StatusOK {
			return fmt.Errorf("node %d answers /readyz with %s", id, response.Status)
		}
	}
	return nil
}

func (o *outage) awaitShipped(tenants []*watchingWitness) {
	o.t.Helper()
	witnesses := testbed.Map(tenants, func(w *watchingWitness) *witness { return w.witness })
	o.await("the bucket has all writes", maxLag, func(ctx context.Context) error {
		return checkShipped(ctx, bucket.Location{URL: o.bucket}, witnesses)
	})
}

// restart kills the nodes together, starts them again, and waits for the tenants with a quorum.
func (o *outage) restart(nodes ...flotilla.NodeID) {
	for _, id := range nodes {
		o.Kill(id)
	}
	for _, id := range nodes {
		o.Restart(id)
	}
	if len(nodes) == len(o.survivors) {
		// No node remembers the last heartbeat in the backup, so that must lapse.
		o.awaitTurns(o.withQuorum)
		time.Sleep(heartbeatLapse)
	}
	o.awaitService(o.withQuorum)
}

// workWhile has each of the tenants take a turn after every pause, for as long as do runs. No turn
// may fail. Afterwards the survivors must be ready, and the bucket must get the last writes.
func (o *outage) workWhile(tenants []*watchingWitness, pause time.Duration, do func()) {
	working, stop := context.WithCancel(o.t.Context())
	var workers sync.WaitGroup
	for _, tenant := range tenants {
		workers.Go(func() {
			for ok := true; ok; ok = testbed.Sleep(working, pause) {
				if err := tenant.takeTurn(o.t.Context()); err != nil {
					o.t.Errorf("a tenant with a quorum fails: %v", err)
					return
				}
			}
		})
	}
	func() {
		defer workers.Wait() // also if do fails the test
		defer stop()
		do()
	}()
	o.await("the survivors are ready", maxGap, func(context.Context) error { return o.checkReady() })
	o.awaitShipped(tenants)
}

// checkExports demands that the export of each tenant with a quorum has its latest write.
func (o *outage) checkExports() {
	native := o.Client()
	for _, tenant := range o.withQuorum {
		var file bytes.Buffer
		o.await("export "+tenant.name, maxGap, func(ctx context.Context) error {
			file.Reset()
			return errorOf(native.ExportKeyspace(ctx, tenant.name, &file))
		})
		if key := tenant.events[tenant.last]; !bytes.Contains(file.Bytes(), []byte(key)) {
			o.t.Errorf("the export of %s lacks %s", tenant.name, key)
		}
	}
}

// recoverAll does what "flotilla cluster recover" does. Without a further command, all tenants must
// then serve, and the survivors must replace the dead voters.
func (o *outage) recoverAll() {
	native := o.Client()
	if _, err := o.Node(o.survivors[0]).Host.Admin().CreateKeyspace(testenv.Context(o.t, maxLag), "early"); err == nil {
		o.t.Fatal("a keyspace was created, so group 0 has not lost its quorum")
	}

	o.workWhile(o.withQuorum, time.Second, func() {
		fromBucket := disaster.NewBackup(native, disaster.BackupOptions{})
		defer fromBucket.Close()
		request := disaster.Request{Gone: o.gone, Backup: fromBucket}
		must(o.t, errorOf(disaster.Recover(testenv.Context(o.t, maxRepair), native, request)))
		o.awaitService(o.withoutQuorum)
		o.useNewKeyspace("after-recovery")
		o.awaitVotersAmong(o.survivors)
	})
	o.awaitService(o.tenants)
}

func (o *outage) useNewKeyspace(name string) {
	o.Create(name)
	kv := pb.NewKVClient(o.Dial(o.survivors[0], name))
	o.await("write to "+name, maxGap, func(ctx context.Context) error {
		return errorOf(kv.Put(ctx, &pb.PutRequest{Key: []byte("key")}))
	})
}

// returnDeadNodes starts the dead nodes with their disks. Together they are a majority of the old
// group 0, and of the recovered keyspaces. Each must acknowledge no write, and stop because it was
// removed.
func (o *outage) returnDeadNodes() {
	var started []flotilla.NodeID
	for _, id := range o.gone {
		err := o.TryRestart(id)
		if err == nil {
			started = append(started, id)
		} else if !errors.Is(err, flotilla.ErrRemoved) {
			o.t.Errorf("node %d refuses to start, but not because it was removed: %v", id, err)
		}
	}

	ctx := testenv.Context(o.t, requestTimeout)
	var writers sync.WaitGroup
	for _, id := range started {
		for _, tenant := range o.tenants {
			kv := pb.NewKVClient(o.Dial(id, tenant.name))
			writers.Go(func() {
				if _, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("lost")}); err == nil {
					o.t.Errorf("node %d was shut out, and acknowledges a write to %s", id, tenant.name)
				}
			})
		}
	}
	writers.Wait()

	for _, id := range started {
		o.await(fmt.Sprint("node ", id, " stops"), maxGap, func(context.Context) error {
			if err := o.Node(id).Host.Err(); !errors.Is(err, flotilla.ErrRemoved) {
				return fmt.Errorf("its error is %v", err)
			}
			return nil
		})
	}
	time.Sleep(maxLag) // for any harm to reach the tenants or the backup
}

// audit reads back the tenants and the backup, and demands that no survivor has stopped.
func (o *outage) audit(tenants []*watchingWitness) {
	ctx := o.t.Context()
	for _, tenant := range tenants {
		if err := errors.Join(tenant.takeTurn(ctx), tenant.verify(ctx), tenant.briefLeaseEnded(ctx)); err != nil {
			o.t.Errorf("%s: %v", tenant.name, err)
		}
	}
	for _, id := range o.survivors {
		must(o.t, o.Node(id).Host.Err())
	}

	reader, err := backup.Open(ctx, backup.Source{URL: o.bucket})
	must(o.t, err)
	defer reader.Close()
	must(o.t, reader.VerifyLatest(ctx, "", nil, func(v backup.Verdict) {
		if v.Err != nil {
			o.t.Errorf("the backup of group %d is not intact: %v", v.Group, v.Err)
		}
	}))
}
