package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"syscall"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/etcd/rig/syncs"
	"flotilla/internal/operator/workload"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
)

// deployment is flotilla or etcd, set up to serve a number of tenants. For 30 tenants, flotilla
// gets one cluster with 30 keyspaces, and etcd gets 30 clusters.
//
// The scenario "fleets" measures the two deployments in turns, and pauses each while the other has
// its turn. After start, each call of measureRound adds a sample. finish checks the data at the
// end.
type deployment struct {
	system *rig.Program
	// site has the machine's conditions, such as the time of a sync.
	site *site
	// cell names the load and the number of tenants. Only the first cell.Active get the load.
	cell subject

	// parent is the thread that starts the nodes, so that it can count their syncs.
	parent   *syncs.Parent
	clusters []*cluster
	conns    []*grpc.ClientConn
	load     *workload.Load // nil if no tenant has a load
	warm     bool           // whether the load has played since the start or the last pause
	samples  []sample
}

// start starts the clusters, fills the tenants and prepares the load. It must be followed by close,
// even if it fails.
func (dep *deployment) start(ctx context.Context) (err error) {
	began := time.Now()
	dep.cell.System = dep.system.Name
	dep.parent = syncs.NewParent()
	// If syncs cannot be counted on this machine, say so, and go on without that figure.
	if _, err := dep.parent.Count(); err != nil {
		fmt.Println("LEFT OUT:", err)
	}

	dep.clusters, err = startForTenants(ctx, dep.site.options(dep.system, dep.parent), dep.cell.Tenants)
	if err != nil {
		return err
	}
	// The first cell.Active tenants get the load, which writes its own keys. The others only get a
	// few keys here.
	err = inParallel(dep.cell.Tenants-dep.cell.Active, 32, func(i int) error {
		return dep.clusterOf(dep.cell.Active+i).fillTenant(ctx, dep.cell.Active+i, *inactiveKeys)
	})
	if err == nil && dep.cell.Active > 0 {
		err = dep.prepareLoad(ctx, tenantLoads[dep.cell.Load].mix)
	}
	if err != nil {
		return fmt.Errorf("fill %s: %w", dep.system.Name, err)
	}
	fmt.Printf("%s: set up in %.1f s\n", dep.system.Name, time.Since(began).Seconds())
	return nil
}

// clusterOf returns the tenant's own cluster of etcd, or the one cluster of flotilla.
func (dep *deployment) clusterOf(tenant int) *cluster { return dep.clusters[tenant%len(dep.clusters)] }

func (dep *deployment) members() (all []*rig.Member) {
	for _, c := range dep.clusters {
		all = append(all, c.Members...)
	}
	return all
}

// prepareLoad connects the active tenants, and writes the keys that their load needs.
func (dep *deployment) prepareLoad(ctx context.Context, mix workload.Mix) (err error) {
	// Ping every 30 seconds, as a kube-apiserver does. The timeout here is far longer than the
	// apiserver's, because the connections must outlast a pause of the nodes.
	pings := grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 30 * time.Second, Timeout: 24 * time.Hour})
	tenants := make([]workload.Tenant, dep.cell.Active)
	for i := range tenants {
		t, c := &tenants[i], dep.clusterOf(i)
		t.Name = tenantName(i)
		// Spread the connections over the cluster's members.
		for k := range mix.Connections {
			conn, err := c.Dial(t.Name, c.Members[(i+k)%c.Nodes].Addr, pings)
			if err != nil {
				return err
			}
			t.Conns = append(t.Conns, conn)
			dep.conns = append(dep.conns, conn)
		}
	}

	dep.load, err = workload.New(
		workload.Config{Mix: mix, Prefix: "/registry/", Paced: true, Timeout: 30 * time.Second},
		tenants,
	)
	if err != nil {
		return err
	}
	return dep.load.Prepare(ctx)
}

// play sends the requests of the load for the duration d. If no tenant has a load, it only waits
// that long.
func (dep *deployment) play(ctx context.Context, d time.Duration) (workload.Result, error) {
	dep.warm = true
	if dep.load == nil {
		return workload.Result{}, sleepFor(d)(ctx)
	}
	return dep.load.Play(ctx, d)
}

func (dep *deployment) signal(sig syscall.Signal) (err error) {
	for _, m := range dep.members() {
		err = errors.Join(err, m.Signal(sig))
	}
	return err
}

// pause suspends all nodes, so that they take no CPU time while the other system is measured.
func (dep *deployment) pause() error {
	dep.warm = false
	return dep.signal(syscall.SIGSTOP)
}

// resume lets paused nodes continue. While they connect to each other again, it plays the load
// without measuring, for the duration of the flag -recover. If a request failed, or took more than
// half of that duration, it plays the load once more.
func (dep *deployment) resume(ctx context.Context) error {
	if err := dep.signal(syscall.SIGCONT); err != nil {
		return err
	}
	r, err := dep.play(ctx, *resumeWarmUp)
	if err == nil && (r.Failed > 0 || r.All.Max > *resumeWarmUp/2) {
		_, err = dep.play(ctx, *resumeWarmUp)
	}
	return err
}

// measureRound plays the load for the duration of the flag -duration, and adds a sample. The sample
// comes from two readings of the counters, such as CPU time, one before and one after. measureRound
// then saves the samples of all rounds so far in the report.
func (dep *deployment) measureRound(ctx context.Context) error {
	if !dep.warm {
		if err := dep.resume(ctx); err != nil {
			return err
		}
	}

	before, err := dep.readCounters()
	if err != nil {
		return err
	}

	// profile starts the profiles that flags have asked for, if any. It returns the function that
	// ends them.
	endProfiles := dep.clusters[0].profile(fmt.Sprintf("fleets-%s-%d", dep.cell.Load, dep.cell.Tenants))
	r, playErr := dep.play(ctx, *duration)
	after, readErr := dep.readCounters()
	s := after.since(before, r)
	s["probed sync ms"] = inMs(dep.site.syncTime)
	s["probed round trip ms"] = inMs(dep.site.roundTrip)
	s[proportionalName], err = proportionalMiB(dep.members())
	if err := errors.Join(playErr, readErr, err, endProfiles()); err != nil {
		return err
	}

	dep.samples = append(dep.samples, s)
	fmt.Printf("%s, round %d: %s cores, and %s for the clients\n",
		dep.system.Name, len(dep.samples), s.text(coresName), s.text(clientCoresName))
	for cause, n := range r.Causes {
		fmt.Printf("  %d failed: %s\n", n, cause)
	}
	return record(dep.cell, dep.samples...)
}

// finish checks the keys and events of the active tenants, and times the first request to some
// inactive ones.
func (dep *deployment) finish(ctx context.Context) error {
	if dep.load != nil {
		if _, err := dep.load.Check(ctx); err != nil {
			return err
		}
	}

	return dep.timeFirstRequests(ctx)
}

// timeFirstRequests connects to inactive tenants in a random order, and sends each one request.
// Reads and writes alternate. It prints how long they took, including the connection.
func (dep *deployment) timeFirstRequests(ctx context.Context) error {
	const read, write = 0, 1
	inactive := rand.Perm(dep.cell.Tenants - dep.cell.Active)
	ops := [...]clientv3.Op{
		read:  clientv3.OpGet(key(0)),
		write: clientv3.OpPut(key(0), randomValue(*valueBytes)),
	}
	var ms [len(ops)][]float64
	requests := min(len(inactive), *timedRequests*len(ops))
	for i, k := range inactive[:requests] {
		kind := i % len(ops)
		tenant, began := dep.cell.Active+k, time.Now()
		if err := dep.clusterOf(tenant).connectAndSend(ctx, tenantName(tenant), ops[kind]); err != nil {
			return err
		}
		ms[kind] = append(ms[kind], msSince(began))
	}
	if len(ms[write]) > 0 {
		fmt.Printf("  connecting and a first read: %s\n  connecting and a first write: %s\n",
			describeLatencies(ms[read]), describeLatencies(ms[write]))
	}
	return nil
}

func (dep *deployment) close() (err error) {
	if dep.load != nil {
		dep.load.Close()
	}
	for _, conn := range dep.conns {
		_ = conn.Close()
	}
	for _, c := range dep.clusters {
		err = errors.Join(err, c.close())
	}
	if dep.parent != nil {
		err = errors.Join(err, dep.parent.Close())
	}
	return err
}
