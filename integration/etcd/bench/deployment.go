package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/etcd/rig/syncs"
	"flotilla/internal/workload"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
)

// deployment is one system with the tenants of a cell of the scenario fleets: one cluster of
// flotilla, or one of etcd for each tenant.
type deployment struct {
	system *rig.Program
	site   *site
	cell   subject

	parent   *syncs.Parent
	clusters []*cluster
	conns    []*grpc.ClientConn
	load     *workload.Load // nil if no tenant has a load
	warm     bool           // it has played since its start or its last pause
	samples  []sample
}

// start must be followed by close, even if it fails.
func (h *deployment) start(ctx context.Context) (err error) {
	began := time.Now()
	h.cell.System = h.system.Name
	h.parent, err = syncs.NewParent(h.site.syncDelay)
	if err != nil {
		return err
	}
	if _, err := h.parent.Count(); err != nil {
		fmt.Println("LEFT OUT:", err)
	}

	if err := h.startClusters(ctx); err != nil {
		return err
	}
	err = inParallel(h.cell.Tenants-h.cell.Active, 32, func(i int) error {
		return h.clusterOf(h.cell.Active+i).fillTenant(ctx, h.cell.Active+i, *inactiveKeys)
	})
	if err == nil && h.cell.Active > 0 {
		err = h.prepareLoad(ctx, tenantLoads[h.cell.Load].mix)
	}
	if err != nil {
		return fmt.Errorf("fill %s: %w", h.system.Name, err)
	}
	fmt.Printf("%s: set up in %.1f s\n", h.system.Name, time.Since(began).Seconds())
	return nil
}

func (h *deployment) startClusters(ctx context.Context) error {
	started := make([]*cluster, 1)
	if h.system == rig.Etcd {
		started = make([]*cluster, h.cell.Tenants)
	}
	err := inParallel(len(started), 10, func(i int) error {
		c, err := start(ctx, h.site.options(h.system, h.parent))
		if err == nil {
			started[i] = c
		}
		return err
	})
	h.clusters = slices.DeleteFunc(started, func(c *cluster) bool { return c == nil })
	if err == nil && h.system == rig.Flotilla {
		_, err = h.clusters[0].createTenants(ctx, h.cell.Tenants)
	}
	return err
}

func (h *deployment) clusterOf(tenant int) *cluster { return h.clusters[tenant%len(h.clusters)] }

func (h *deployment) members() (all []*rig.Member) {
	for _, c := range h.clusters {
		all = append(all, c.Members...)
	}
	return all
}

func (h *deployment) prepareLoad(ctx context.Context, mix workload.Mix) (err error) {
	// An API server pings this often. Its timeout is shorter, but the connections must outlast
	// a pause.
	pings := grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 30 * time.Second, Timeout: 24 * time.Hour})
	tenants := make([]workload.Tenant, h.cell.Active)
	for i := range tenants {
		t, c := &tenants[i], h.clusterOf(i)
		t.Name = tenantName(i)
		for k := range mix.Connections {
			conn, err := c.Dial(t.Name, c.Members[(i+k)%c.Nodes].Addr, pings)
			if err != nil {
				return err
			}
			t.Conns = append(t.Conns, conn)
			h.conns = append(h.conns, conn)
		}
	}

	h.load, err = workload.New(
		workload.Config{Mix: mix, Prefix: "/registry/", Paced: true, Timeout: 30 * time.Second},
		tenants,
	)
	if err != nil {
		return err
	}
	return h.load.Prepare(ctx)
}

func (h *deployment) play(ctx context.Context, d time.Duration) (workload.Result, error) {
	h.warm = true
	if h.load == nil {
		return workload.Result{}, sleepFor(d)(ctx)
	}
	return h.load.Play(ctx, d)
}

func (h *deployment) signal(sig syscall.Signal) (err error) {
	for _, m := range h.members() {
		err = errors.Join(err, m.Signal(sig))
	}
	return err
}

func (h *deployment) pause() error {
	h.warm = false
	return h.signal(syscall.SIGSTOP)
}

// resume plays the load while the nodes connect to each other again. It goes on longer if requests
// fail or wait for that.
func (h *deployment) resume(ctx context.Context) error {
	if err := h.signal(syscall.SIGCONT); err != nil {
		return err
	}
	r, err := h.play(ctx, *recovery)
	if err == nil && (r.Failed > 0 || r.All.Max > *recovery/2) {
		_, err = h.play(ctx, *recovery)
	}
	return err
}

// round measures for -duration, and records all rounds so far.
func (h *deployment) round(ctx context.Context) error {
	if !h.warm {
		if err := h.resume(ctx); err != nil {
			return err
		}
	}

	before, err := h.read()
	if err != nil {
		return err
	}

	profiled := h.clusters[0].profile(fmt.Sprintf("fleets-%s-%d", h.cell.Load, h.cell.Tenants))
	r, playErr := h.play(ctx, *duration)
	after, readErr := h.read()
	s := after.since(before, r)
	s["probed sync ms"], s["probed round trip ms"] = inMs(h.site.syncTime), inMs(h.site.roundTrip)
	s[proportionalName], err = proportionalMiB(h.members())
	if err := errors.Join(playErr, readErr, err, profiled()); err != nil {
		return err
	}

	h.samples = append(h.samples, s)
	fmt.Printf("%s, round %d: %s cores, and %s for the clients\n",
		h.system.Name, len(h.samples), s.text(coresName), s.text(clientCoresName))
	for cause, n := range r.Causes {
		fmt.Printf("  %d failed: %s\n", n, cause)
	}
	return record(h.cell, h.samples...)
}

// finish checks the keys and events of the active tenants, and times the first request to some
// inactive ones.
func (h *deployment) finish(ctx context.Context) error {
	if h.load != nil {
		if _, err := h.load.Check(ctx); err != nil {
			return err
		}
	}

	inactive := rand.Perm(h.cell.Tenants - h.cell.Active)
	var ms [2][]float64
	ops := [2]clientv3.Op{clientv3.OpGet(key(0)), clientv3.OpPut(key(0), randomValue(*valueBytes))}
	for i, k := range inactive[:min(len(inactive), 2**samples)] {
		tenant, began := h.cell.Active+k, time.Now()
		if err := h.clusterOf(tenant).first(ctx, tenantName(tenant), ops[i%2]); err != nil {
			return err
		}
		ms[i%2] = append(ms[i%2], milliseconds(began))
	}
	if len(ms[1]) > 0 {
		fmt.Printf("  connecting and a first read: %s\n  connecting and a first write: %s\n",
			spread(ms[0]), spread(ms[1]))
	}
	return nil
}

func (h *deployment) close() (err error) {
	if h.load != nil {
		h.load.Close()
	}
	for _, conn := range h.conns {
		_ = conn.Close()
	}
	for _, c := range h.clusters {
		err = errors.Join(err, c.close())
	}
	if h.parent != nil {
		err = errors.Join(err, h.parent.Close())
	}
	return err
}
