//go:build e2e && long

package integration

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/client"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/agetest"
	"flotilla/internal/testutil/poll"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
)

var (
	recoveryTenants = flag.Int("recovery-tenants", 30, "tenants of TestOneCommandRecoversAll; 1000 is the full size")
	recoveryMiB     = flag.Int("recovery-mib", 16, "MiB in the largest of them; 1024 is the full size")
	recoveryJoins   = flag.Bool("recovery-joins", true, "go on after the recovery, until new nodes have joined")
)

const (
	// recoveryBound is how soon after the start of the command every tenant must have taken
	// a write.
	recoveryBound = 30 * time.Second
	// stageTimeout ends a stage that hangs. At the full size, a stage copies gigabytes.
	stageTimeout = 10 * time.Minute
	// tenantsAtOnce is how many tenants are set up or checked side by side.
	tenantsAtOnce = 64
)

// TestOneCommandRecoversAll loses nodes for good, and gives one command. Then all tenants must
// serve with their keys, users and leases, and once new nodes have joined, status must be healthy.
// Tenants that keep their quorum write throughout. It prints what each stage takes. The bound of 30
// s needs -timing.
//
// TestOneCommandRecoversAllOnFakeTime has two more scenarios.
func TestOneCommandRecoversAll(t *testing.T) {
	for _, c := range []struct {
		name        string
		lost, nodes int
		restart     bool
	}{{"two-of-three", 2, 3, true}, {"two-of-five", 2, 5, false}, {"three-of-five", 3, 5, false}} {
		t.Run(c.name, func(t *testing.T) {
			l := startLoss(t, newTestCluster(t, "", c.nodes), *recoveryTenants, *recoveryMiB)
			l.chooseGone(c.lost)
			if !c.restart && len(l.withQuorum) == 0 {
				t.Fatal("no tenant would keep its quorum: raise -recovery-tenants")
			}

			l.loseNodes()
			stopWriters := l.startWriters()
			if c.restart {
				l.stage("restart the survivor", func() { l.restart(l.survivors...) })
			}

			l.recoverOnce()
			l.checkAndRebuild(stopWriters)
		})
	}
	t.Run("lagged-survivor", testLaggedSurvivor)
	t.Run("day-of-writes", testDayOfWrites)
}

// testLaggedSurvivor loses two nodes of three. The survivor has missed a write of every tenant and
// a change of the catalog, so all tenants come from the backup, which is old and in S3.
func testLaggedSurvivor(t *testing.T) {
	s3 := startOldBucket(t)
	l := startTenants(t, newTestCluster(t, "", 3), *recoveryTenants, *recoveryMiB)
	l.stage("back them up, and sort the backup", func() { l.backUpTo(s3) })
	l.chooseGone(2)
	l.stage("go on without the survivor", func() {
		l.Kill(l.survivors...)
		l.connect(l.gone)
		l.addNewcomer()
		l.loseNodes()
	})
	s3.growOld()
	l.stage("restart the survivor", func() { l.restart(l.survivors...) })

	s3.logRequests("before the command")
	l.recoverOnce()
	s3.logRequests("during the recovery")
	l.checkAndRebuild(func() {})
	s3.logRequests("after the recovery")
}

// loss is a cluster with tenants and an encrypted backup, which loses some nodes for good.
type loss struct {
	*testCluster
	t *testing.T
	// bucket is where the test reads the backup. identity is the file with the backup's private
	// key, and recipient is the public key.
	bucket              bucket.Location
	identity, recipient string
	gone, survivors     []int
	// tenants begins with the large one. withQuorum and withoutQuorum divide them by what the
	// loss leaves.
	tenants, withQuorum, withoutQuorum []*witness
	// killedSurvivors allows for the successor of a restore whose node died before it could give it
	// the name. That expires after a day.
	killedSurvivors bool
}

// startLoss is startTenants with a backup in a directory.
func startLoss(t *testing.T, c *testCluster, tenants, mebibytes int) *loss {
	l := startTenants(t, c, tenants, mebibytes)
	l.bucket.URL = c.Path("bucket")
	l.stage("back them up", func() {
		l.configureBackup("--to", l.bucket.URL)
		l.awaitShipped(l.tenants)
	})
	return l
}

// startTenants starts the nodes of c that do not run, and sets up the tenants and the keys for a
// backup.
func startTenants(t *testing.T, c *testCluster, tenants, mebibytes int) *loss {
	l := startEmptyTenants(t, c, tenants)
	l.tenants[0].mebibytes = mebibytes
	l.stage(fmt.Sprintf("furnish them, one with %d MiB", mebibytes), func() {
		l.connect(c.Running())
		l.each(l.tenants, (*witness).furnish)
	})
	return l
}

// startEmptyTenants is startTenants for tenants that have no keys and no users.
func startEmptyTenants(t *testing.T, c *testCluster, tenants int) *loss {
	key, err := agetest.NewIdentity()
	must(t, err)
	l := &loss{testCluster: c, t: t, identity: c.Path("identity"), recipient: key.Recipient().String()}
	must(t, os.WriteFile(l.identity, []byte(key.String()), 0o600))
	for _, n := range c.nodes {
		n.etcd = n.Addr
	}

	c.startAll(t)
	create := []string{"keyspace", "create"}
	for i := range tenants {
		w := l.addWitness(fmt.Sprint("tenant-", i))
		create = append(create, w.name)
	}

	l.stage(fmt.Sprintf("create %d tenants", tenants), func() { l.admin(create...) })
	return l
}

func (l *loss) addWitness(name string) *witness {
	w := &witness{name: name, revisions: map[string]int64{}}
	l.t.Cleanup(w.close)
	l.tenants = append(l.tenants, w)
	return w
}

func (l *loss) configureBackup(flags ...string) {
	l.admin(slices.Concat([]string{"backup", "configure", "--encrypt-to", l.recipient}, flags)...)
}

func (l *loss) stage(name string, do func()) {
	l.t.Helper()
	began := time.Now()
	do()
	l.t.Logf("%6.1f s  %s", time.Since(began).Seconds(), name)
}

// clientArgs completes a command for the nodes that run.
func (l *loss) clientArgs(args ...string) []string {
	return l.ClientArgs(
		testbed.Map(l.Running(), func(id int) string { return l.nodes[id-1].Peer }),
		stageTimeout,
		args...,
	)
}

func (l *loss) admin(args ...string) {
	l.t.Helper()
	_, err := l.Run(l.t.Context(), l.clientArgs(args...)...)
	must(l.t, err)
}

// await polls check until it returns nil. It pauses, because a check may cover all tenants.
func (l *loss) await(what string, check func(context.Context) error) {
	l.t.Helper()
	timeout := min(stageTimeout, 2*waitTimeout+time.Duration(len(l.tenants)+l.tenants[0].mebibytes)*time.Second/2)
	if err := poll.Every(500*time.Millisecond).For(timeout).Retry(l.t.Context(), check); err != nil {
		l.t.Fatalf("%s: not within %v: %v", what, timeout, err)
	}
}

// each calls do for each of the tenants, and fails the test at an error.
func (l *loss) each(tenants []*witness, do func(*witness, context.Context) error) {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), stageTimeout)
	defer cancel()
	must(l.t, inParallel(tenantsAtOnce, len(tenants), func(i int) error {
		if err := do(tenants[i], ctx); err != nil {
			return fmt.Errorf("%s: %w", tenants[i].name, err)
		}
		return nil
	}))
}

// connect spreads the tenants over some nodes, whether those have their replicas or not.
func (l *loss) connect(nodes []int) {
	for i, w := range l.tenants {
		must(l.t, w.connect(l.nodes[nodes[i%len(nodes)]-1].Addr))
	}
}

// awaitShipped waits until the bucket has the last write of each of the tenants.
func (l *loss) awaitShipped(tenants []*witness) {
	l.await("the bucket has all writes", func(ctx context.Context) error {
		return checkShipped(ctx, l.bucket, tenants)
	})
}

// awaitHealthy waits until status is healthy and no replica moves, and returns that status.
func (l *loss) awaitHealthy() (s client.Status) {
	l.await("status is healthy", func(ctx context.Context) error {
		body, err := l.nodes[l.Running()[0]-1].Get(ctx, "/v1/status")
		s = (client.Status{})
		if err != nil {
			return err
		}
		must(l.t, json.Unmarshal(body, &s))
		if s.Verdict != "healthy" {
			return fmt.Errorf("it is %s: %+v", s.Verdict, s.Findings)
		}
		for _, g := range s.Groups {
			if g.Moving || len(g.Voters) < 3 {
				return fmt.Errorf("group %d has the voters %v, and wants %v", g.ID, g.Voters, g.WantedVoters)
			}
		}
		return nil
	})
	return s
}

// chooseGone chooses the nodes to lose, and moves the clients to the others. The large tenant keeps
// one replica. If possible, some tenants keep their quorum and some no replica.
func (l *loss) chooseGone(count int) {
	voters := map[string][]wire.NodeID{}
	for _, g := range l.awaitHealthy().Groups {
		voters[g.Keyspace] = g.Voters
	}

	var best [3][]*witness // by the replicas left: none, one, or a quorum
	kinds := func(left [3][]*witness) int {
		return min(len(left[0]), 1) + min(len(left[1]), 1) + min(len(left[2]), 1)
	}
	for set := range uint(1) << l.Size() {
		isGone := func(id int) bool { return set&(1<<(id-1)) != 0 }
		var left [3][]*witness
		for _, w := range l.tenants {
			n := min(2, len(slices.DeleteFunc(slices.Clone(voters[w.name]), func(id wire.NodeID) bool {
				return isGone(int(id))
			})))
			left[n] = append(left[n], w)
		}
		if bits.OnesCount(set) == count && slices.Contains(left[1], l.tenants[0]) && kinds(left) > kinds(best) {
			best, l.survivors = left, slices.DeleteFunc(l.Running(), isGone)
			l.gone = slices.DeleteFunc(l.Running(), func(id int) bool { return !isGone(id) })
		}
	}

	l.withQuorum, l.withoutQuorum = best[2], slices.Concat(best[0], best[1])
	l.t.Logf("without nodes %v, %d tenants keep their quorum, %d one replica, and %d none",
		l.gone, len(best[2]), len(best[1]), len(best[0]))
	l.connect(l.survivors)
}

// loseNodes kills the chosen nodes, as soon as the bucket has the last write of each tenant that
// loses its quorum.
func (l *loss) loseNodes() {
	l.each(l.withoutQuorum, func(w *witness, ctx context.Context) error {
		err := errors.Join(w.write(ctx), w.putLeased(ctx, "app/brief", briefLease, briefSeconds))
		w.lostAt = w.last
		return err
	})
	l.awaitShipped(l.withoutQuorum)
	l.Kill(l.gone...)
}

// restart kills the nodes that run, and starts all again. Without a quorum they may not become
// ready, so it waits only until they listen.
func (l *loss) restart(nodes ...int) {
	l.Kill(nodes...)
	for _, id := range nodes {
		must(l.t, l.Start(id))
	}
	for _, id := range nodes {
		l.await("a survivor listens", func(ctx context.Context) error {
			if _, err := l.nodes[id-1].Get(ctx, "/readyz"); !errors.Is(err, testbed.ErrRefused) {
				return err
			}
			return nil
		})
	}
	l.connect(l.survivors)
}

// awaitWrites has all the tenants try at once until each has taken a write.
func (l *loss) awaitWrites(tenants []*witness) error {
	return inParallel(-1, len(tenants), func(i int) error {
		var fell error
		err := poll.Every(500*time.Millisecond).For(3*waitTimeout).Retry(l.t.Context(), func(ctx context.Context) error {
			err := tenants[i].writeOnce(ctx)
			if errors.Is(err, errRevisionFell) {
				fell, err = err, nil
			}
			return err
		})
		err = errors.Join(err, fell)
		if err != nil {
			return fmt.Errorf("%s: %w", tenants[i].name, err)
		}
		return nil
	})
}

// startWriters waits until the tenants with a quorum have got over the death of their leaders. From
// then on they write, about a hundred times a second together, and no request may fail. A busy
// machine causes timeouts and elections, so their errors count only with -timing.
func (l *loss) startWriters() (stop func()) {
	l.stage("the tenants with a quorum have new leaders", func() { must(l.t, l.awaitWrites(l.withQuorum)) })
	ctx, cancel := context.WithCancel(l.t.Context())
	pause := max(200*time.Millisecond, time.Duration(len(l.withQuorum))*10*time.Millisecond)
	var writers sync.WaitGroup
	var mu sync.Mutex
	var requests int
	var longest time.Duration
	for _, w := range l.withQuorum {
		writers.Go(func() {
			for testbed.Sleep(ctx, rand.N(2*pause)) {
				began := time.Now()
				switch err := w.writeOnce(context.WithoutCancel(ctx)); {
				case err == nil:
				case isTimeoutOrElection(err):
					missedTiming(l.t, "%s has kept its quorum, but a write of %s fails: %v",
						w.name, began.Format(time.StampMilli), err)
				default:
					l.t.Errorf("%s has kept its quorum, but refuses a write of %s: %v",
						w.name, began.Format(time.StampMilli), err)
					return
				}
				mu.Lock()
				requests, longest = requests+1, max(longest, time.Since(began))
				mu.Unlock()
			}
		})
	}

	stop = sync.OnceFunc(func() {
		cancel()
		writers.Wait()
		l.t.Logf("%6.1f s  the longest of %d writes by tenants with a quorum", longest.Seconds(), requests)
	})
	l.t.Cleanup(stop)
	return stop
}

// isTimeoutOrElection reports whether a write has run out of time, here or at the node, or has
// found no leader. Other errors with the code Unavailable, such as that of a node which refuses
// connections or is stopping, are no matter of speed.
func isTimeoutOrElection(err error) bool {
	return status.Code(err) == codes.DeadlineExceeded ||
		errors.Is(err, rpctypes.ErrGRPCTimeout) ||
		errors.Is(err, rpctypes.ErrGRPCNoLeader)
}

func (l *loss) recoverArgs() []string {
	return l.clientArgs(
		"cluster",
		"recover",
		"--gone",
		strings.Join(testbed.Map(l.gone, strconv.Itoa), ","),
		"--identity",
		l.identity,
		"--yes",
	)
}

// recoverOnce gives the command, while the tenants without a quorum try to write.
func (l *loss) recoverOnce() {
	began, served := time.Now(), make(chan error, 1)
	var took time.Duration
	go func() {
		err := l.awaitWrites(l.withoutQuorum)
		took = time.Since(began)
		served <- err
	}()
	l.stage("the command", func() {
		_, err := l.Run(l.t.Context(), l.recoverArgs()...)
		must(l.t, err)
	})
	must(l.t, <-served)
	l.t.Logf("%6.1f s  from the start of the command until all tenants have taken a write", took.Seconds())
	bound := recoveryBound
	// Without a quorum of group 0, the command first waits for the backup's heartbeat to end.
	if len(l.survivors) <= len(l.gone) {
		bound += heartbeatLapse
	}
	if took > bound {
		missedTiming(l.t, "that is more than %v", bound)
	}
}

// verify checks what the tenants have, and that they take one more write.
func (l *loss) verify(tenants []*witness) {
	l.t.Helper()
	l.each(tenants, func(w *witness, ctx context.Context) error {
		return errors.Join(
			w.write(ctx),
			w.verify(ctx),
			poll.Every(500*time.Millisecond).For(waitTimeout).Retry(ctx, w.briefLeaseEnded),
		)
	})
}

// checkAndRebuild checks the recovered tenants, replaces the lost nodes, and checks everything
// again. It calls stopWriters before that last check.
func (l *loss) checkAndRebuild(stopWriters func()) {
	l.stage("check the recovered tenants", func() { l.verify(l.withoutQuorum) })
	if !*recoveryJoins {
		return
	}

	l.replaceNodes(len(l.gone))
	stopWriters()
	l.stage("check all tenants at a new node", func() {
		l.connect([]int{l.Size()})
		l.verify(l.tenants)
	})
	l.stage("verify the backup", func() { l.admin("backup", "verify", "--latest", "--identity", l.identity) })
}

// replaceNodes has new nodes join. With no further command, status must become healthy and list
// just the tenants.
func (l *loss) replaceNodes(count int) {
	l.stage(fmt.Sprintf("until status is healthy, with new nodes: %d", count), func() {
		for range count {
			l.joinNode()
		}
		left := slices.DeleteFunc(l.awaitHealthy().Groups, func(g client.GroupStatus) bool {
			return g.Keyspace == "" || l.killedSurvivors && strings.Contains(g.Keyspace, "-restoring-")
		})
		if len(left) != len(l.tenants) {
			l.t.Errorf("status has %d keyspaces, want %d", len(left), len(l.tenants))
		}
	})
}

// joinNode has a new node join. The node is ready only when all its replicas vote, which takes
// longer than waitTimeout at the full size.
func (l *loss) joinNode() {
	must(l.t, l.Prepare(testbed.Join))
	n := l.nodes[l.Size()-1]
	n.etcd = n.Addr
	l.stage(fmt.Sprintf("until the new node %d is ready", n.ID), func() {
		ctx, cancel := context.WithTimeout(l.t.Context(), stageTimeout)
		defer cancel()
		must(l.t, l.Start(n.ID))
		must(l.t, n.WaitReady(ctx))
	})
}
