package main

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/operator/workload"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

// This file has the loads of "regions" in which tenants share a path. Each tenant has a keyspace of
// flotilla, or a cluster of etcd. One node leads them all.

const bulkName = "MB/s of large values"

// bulk is what each of five tenants sends in the loads that depend on congestion windows.
var bulk = traffic{kind: workload.Put, bytes: 100_000, clients: 2}

func (w *world) tenantLoads() []regionLoad {
	neighbours := regionLoad{
		tableLoad: tableLoad{
			name:    "neighbours",
			title:   "put at a follower beside 4 writers of 1 MB; the worst of 3 tenants",
			prepare: underOneLeader(besideLargeValues),
		},
		figures: []string{p99Name, bulkName},
	}
	busy := regionLoad{
		tableLoad: tableLoad{
			name:    "busy-machine",
			title:   "put, 40 clients, while a job takes all spare time; the slower of 2 tenants",
			prepare: underOneLeader(onBusyMachine),
		},
		figures: []string{rateName, medianName},
	}
	shared := regionLoad{
		tableLoad: tableLoad{
			name:    "shared-window",
			title:   "put of 100 KB, 5 tenants with 2 clients each",
			prepare: bulkThrough(leadingNode),
		},
		figures: []string{bulkName},
	}
	forwarded := regionLoad{
		tableLoad: tableLoad{
			name:    "shared-window-follower",
			title:   "the same at a follower",
			prepare: bulkThrough(otherNode),
		},
		figures: []string{bulkName},
	}
	competing := regionLoad{
		tableLoad: tableLoad{
			name:    "tcp-beside",
			title:   "a TCP flow beside those five tenants, on a full path",
			prepare: tcpBesideBulk,
		},
		figures: []string{tcpName, bulkName},
	}
	lossy := path{roundTripMs: 80, mbit: 100, lossPercent: 0.1}
	return slices.Concat(
		w.on(layout{path: path{roundTripMs: 80, mbit: 20}, tenants: 4, fill: pinLeaders}, neighbours),
		w.on(layout{path: path{roundTripMs: 80, mbit: 100}, tenants: 2, fill: pinLeaders}, busy),
		w.on(layout{path: lossy, tenants: 5, fill: pinLeaders}, shared),
		w.on(layout{path: lossy, tenants: 5, fill: pinLeaders}, forwarded),
		w.on(layout{path: path{roundTripMs: 80, mbit: 20}, tenants: 5, fill: pinLeaders}, competing),
	)
}

func besideLargeValues(ctx context.Context, m *meter) error {
	large := traffic{kind: workload.Put, bytes: 1e6, clients: 4}
	small := traffic{kind: workload.Put, clients: 200, rate: 20}
	tenants := m.tenantsAt[otherNode]
	loads := slices.Concat(large.through(tenants[0]), small.through(tenants[1:]...))
	results, err := m.playFor(ctx, 6*time.Second, loads)
	m.setWorst(results[1:])
	m.figures[bulkName] = large.megabytesPerSecond(results[:1])
	return err
}

func (t traffic) megabytesPerSecond(results []workload.Result) (sum float64) {
	for _, r := range results {
		sum += r.Rate() * float64(t.bytes) / 1e6
	}
	return sum
}

func onBusyMachine(ctx context.Context, m *meter) (err error) {
	stop := useSpareTime(ctx)
	defer func() { err = errors.Join(err, stop()) }()

	loads := traffic{kind: workload.Put, clients: 40}.through(m.tenantsAt[leadingNode]...)
	// The nodes need a moment to notice that the machine is busy.
	if _, err := playTogether(ctx, time.Second, loads); err != nil {
		return err
	}
	results, err := m.playFor(ctx, 2*time.Second, loads)
	m.setWorst(results)
	return err
}

// useSpareTime keeps each processor busy at the lowest priority, until stop or the end of ctx.
func useSpareTime(ctx context.Context) (stop func() error) {
	ctx, cancel := context.WithCancel(ctx)
	var jobs errgroup.Group
	for range runtime.NumCPU() {
		jobs.Go(func() error {
			// nice adds to the present value, which may be as low as -20.
			err := testbed.Command(ctx, "nice", "-n", "39", "sh", "-c", "while :; do :; done").Run()
			if ctx.Err() != nil {
				return nil
			}
			return fmt.Errorf("keep the machine busy: %w", err)
		})
	}
	return func() error {
		cancel()
		return jobs.Wait()
	}
}

// bulkThrough returns a load whose rate depends on the number of congestion windows. Each etcd has
// its own, and flotilla needs its carriers to have as many.
func bulkThrough(node int) preparer {
	return func(ctx context.Context, c *cluster) (round, error) {
		loads := bulk.through(c.tenantsAt[node]...)
		// A new connection is faster than it will be after its first few losses.
		if _, err := playTogether(ctx, 5*time.Second, loads); err != nil {
			return nil, err
		}
		prepare := underOneLeader(func(ctx context.Context, m *meter) error {
			results, err := m.playFor(ctx, 4*time.Second, loads)
			m.figures[bulkName] = bulk.megabytesPerSecond(results)
			return err
		})
		return prepare(ctx, c)
	}
}

// underOneLeader returns a preparer whose rounds count only if leadingNode leads all tenants before
// and after r. The cluster must have been filled by pinLeaders.
func underOneLeader(r round) preparer {
	return withoutSetup(func(ctx context.Context, m *meter) error {
		if err := m.gatherLeaders(ctx); err != nil {
			return err
		}
		err := r(ctx, m)
		return errors.Join(err, m.checkLeaders(ctx))
	})
}

// pinLeaders makes leadingNode the leader of all tenants.
func pinLeaders(ctx context.Context, c *cluster) error {
	if !c.IsEtcd() {
		if _, err := c.Admin(ctx, "cluster", "set", "leader-zones", string(c.Zones[leadingNode])); err != nil {
			return err
		}
	}
	return c.gatherLeaders(ctx)
}

// gatherLeaders returns when leadingNode leads all tenants. Flotilla sees to that by itself.
func (c *cluster) gatherLeaders(ctx context.Context) error {
	return rig.Eventually(ctx, func(ctx context.Context) error {
		if c.IsEtcd() {
			n := len(c.tenantsAt[leadingNode])
			if err := inParallel(n, n, func(tenant int) error { return c.moveEtcdLeader(ctx, tenant) }); err != nil {
				return err
			}
		}
		return c.checkLeaders(ctx)
	})
}

func (c *cluster) moveEtcdLeader(ctx context.Context, tenant int) error {
	target, err := statusOf(ctx, c.tenantsAt[leadingNode][tenant])
	if err != nil || target.Leader == target.Header.MemberId {
		return err
	}
	// Only the leader accepts the request.
	for node, m := range c.Members {
		if !m.Running() {
			continue
		}
		_, err = c.tenantsAt[node][tenant].MoveLeader(ctx, target.Header.MemberId)
		if err == nil {
			break
		}
	}
	return err
}

// checkLeaders returns errLeaderMoved unless leadingNode leads all tenants.
func (c *cluster) checkLeaders(ctx context.Context) error {
	led, err := c.tenantsLedBy(ctx, leadingNode)
	if err == nil && led < len(c.tenantsAt[leadingNode]) {
		return errLeaderMoved
	}
	return err
}

func (c *cluster) tenantsLedBy(ctx context.Context, node int) (led int, err error) {
	for _, client := range c.tenantsAt[node] {
		status, err := statusOf(ctx, client)
		if err != nil {
			return 0, err
		}
		if status.Leader == status.Header.MemberId {
			led++
		}
	}
	return led, nil
}

// statusOf asks over the client's own connection. Its method Status would make a new one.
func statusOf(ctx context.Context, client *clientv3.Client) (*pb.StatusResponse, error) {
	return pb.NewMaintenanceClient(client.ActiveConnection()).Status(ctx, &pb.StatusRequest{})
}
