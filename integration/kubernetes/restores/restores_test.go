//go:build manual

package restores

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/testenv"
)

var (
	tenantCount = flag.Int("tenants", 20, "how many Keyspace resources are restored")
	orderCount  = flag.Int("orders", 50, "how many seeds run, each with the data and without")
	firstSeed   = flag.Uint64("seed", 1, "the first seed")
)

var must, noError = testenv.Must, testenv.NoError

const (
	repository = "../../.."
	// sampleInterval is the pause between two looks at a controller. It is longer than one needs to
	// notice a new object.
	sampleInterval = 200 * time.Millisecond
)

// TestRestores runs as many rounds side by side as -parallel allows, each at a site of its own.
func TestRestores(t *testing.T) {
	if *tenantCount < 1 || *orderCount < 1 {
		t.Fatal("-tenants and -orders must be 1 or more")
	}
	// built now, so that the compiler gets all cores
	for _, program := range []*testbed.Program{rig.Flotilla, controllerProgram} {
		_, err := program.Path()
		must(t, err)
	}

	// The programs mostly wait for each other. With one thread each and less garbage collection,
	// they use less CPU time.
	t.Setenv("GOMAXPROCS", "1")
	t.Setenv("GOGC", "400")
	api := startAPIServer(t)
	dir := testbed.TempDir(t, testenv.FastDir(), "flotilla-restores-")
	idle := make(chan *site, 2**orderCount)
	t.Cleanup(func() {
		for len(idle) > 0 {
			noError(t, (<-idle).cluster.Close())
		}
	})
	var sites atomic.Int64
	run := func(name string, seed uint64, course func(*round)) {
		t.Run(fmt.Sprintf("seed-%d-%s", seed, name), func(t *testing.T) {
			t.Parallel()
			r := &round{site: &site{api: api}, seed: seed, random: rand.New(rand.NewPCG(seed, 0))}
			select {
			case r.site = <-idle:
			default:
			}

			ctx, reject := context.WithCancelCause(t.Context())
			defer reject(nil)
			r.t, r.ctx = t, ctx
			defer func() {
				r.halt()
				if t.Failed() { // the site is not used again, so its logs stay
					r.explain()
				} else {
					idle <- r.site
				}
			}()
			if r.cluster == nil {
				name := fmt.Sprint("site-", sites.Add(1))
				r.setUp(name, filepath.Join(dir, name))
			}
			r.run(course, reject)
		})
	}
	for i := range uint64(*orderCount) {
		run("with-data", *firstSeed+i, (*round).withData)
		run("without-data", *firstSeed+i, (*round).withoutData)
	}
}

// round is one disaster at a site, and the recovery from it.
type round struct {
	*site
	judge  *judge
	seed   uint64
	random *rand.Rand
	// dataLost says that flotilla has begun on a new volume.
	dataLost bool
	// taken has the names of the steps so far.
	taken []string
}

// run takes a course, and then demands that all tenants are served as before.
func (r *round) run(course func(*round), reject context.CancelCauseFunc) {
	r.reset()
	var stop func()
	r.judge, stop = startJudge(r.site, reject)
	defer stop()
	course(r)
	r.await(r.judge.checkReady)
	r.awaitIdle()
	r.must(r.judge.checkKeyspaces())
	r.must(errors.Join(testbed.Map(r.tenants, func(k *tenant) error {
		return r.judge.checkClients(k, slices.Concat(k.clients, r.judge.issuedTo(k)), mustWork)
	})...))
	r.await(r.judge.checkReady)
	stop()
	r.must(context.Cause(r.ctx))
}

func (r *round) withData() {
	r.copyDir(r.node.Data+".before", r.node.Data)
	r.node.SetOrigin(testbed.Found)
	r.judge.expectData(r.keyspaces()...)
	r.startNode()
	r.take(r.planObjects()...)
}

func (r *round) withoutData() {
	r.dataLost = true
	r.wipeNode(testbed.Found)
	r.startNode()
	objects := r.planObjects() // drawn first, so that both rounds of a seed have the same order
	if r.random.IntN(2) == 0 {
		r.take(step{"backup configure", func() { r.admin("backup", "configure", "--to", r.bucket) }})
	}
	r.take(objects...)
	r.await(r.judge.checkMissing)
	r.must(r.judge.checkKeyspaces())
	r.must(errors.Join(testbed.Map(r.tenants, r.checkTenant)...))
	r.take(r.planData()...)
}

func (r *round) take(steps ...step) {
	for _, s := range steps {
		r.taken = append(r.taken, s.name)
		s.do()
		r.must(context.Cause(r.ctx))
	}
}

// restoreObject skips an object that exists, as Velero does.
func (r *round) restoreObject(o object) {
	err := r.api.create(r.ctx, o)
	if errors.Is(err, rig.ErrConflict) {
		r.taken[len(r.taken)-1] += ": skipped, because it exists"
	} else {
		r.must(err)
	}
}

func (r *round) restartController() {
	r.stopController()
	r.startController()
}

// pause lets a running controller finish its work on a partial state, and judges the result.
func (r *round) pause() {
	if r.controller == nil {
		return
	}
	r.awaitIdle()
	r.must(r.judge.checkKeyspaces())
	r.must(errors.Join(testbed.Map(r.tenants, func(k *tenant) error {
		if !slices.ContainsFunc(k.keyspaces, r.judge.hasData) { // none of its keyspaces exists
			return nil
		}
		return r.checkTenant(k)
	})...))
}

// checkTenant tries all certificates of a tenant. The old ones must work if the data was never
// lost, or if the resource is ready.
func (r *round) checkTenant(k *tenant) error {
	old := mayBeRefused
	if !r.dataLost || r.judge.readyOf(k).Status == "True" {
		old = mustWork
	}
	return errors.Join(
		r.judge.checkClients(k, k.clients, old),
		r.judge.checkClients(k, r.judge.issuedTo(k), mayBeRefused),
	)
}

// restoreKeyspace also tries the clients of a tenant with shards, because one keyspace must not
// stand in for another that is still missing.
func (r *round) restoreKeyspace(keyspace string) {
	r.judge.expectData(keyspace)
	r.admin("keyspace", "restore", keyspace, "--from", r.bucket, "--life", r.timeline, "--yes")
	for _, k := range r.tenants {
		if len(k.keyspaces) > 1 && slices.Contains(k.keyspaces, keyspace) {
			r.must(r.checkTenant(k))
		}
	}
}

func (r *round) restoreCluster() {
	r.wipeNode(testbed.Restored)
	r.judge.expectData(r.keyspaces()...)
	_, err := r.cluster.Run(r.ctx, "cluster", "restore", "--from", r.bucket, "--life", r.timeline,
		"--node-id", "1", "--data", r.node.Data, "--tls-dir", r.node.TLSDir, "--listen", r.node.Peer)
	r.must(err)
	r.startNode()
}

// explain logs what a round that has failed had done.
func (r *round) explain() {
	r.t.Logf("the steps so far:\n%s", strings.Join(r.taken, "\n"))
	if r.cluster != nil {
		r.t.Logf("the logs of node and controller are in %s", r.cluster.Dir)
		noError(r.t, r.cluster.Close())
	}
	r.t.Logf("to repeat it: scripts/kubernetes.sh restores -tenants %d -orders 1 -seed %d", *tenantCount, r.seed)
}
