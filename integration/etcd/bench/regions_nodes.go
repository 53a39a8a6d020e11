package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/operator/workload"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// This file has the loads of "regions" in which a node stops or comes back. Only farNode is far
// from the others.

const (
	sentName       = "bytes sent per byte lacked"
	farLeadersName = "leaders outside"

	snapshotBytes = 32 << 20
	// greetingBytes is more than a node gets between its start and that of its snapshot.
	greetingBytes = 128 << 10
	// stateValueBytes is the size of the values that the far node lacks.
	stateValueBytes = 100_000
)

func (w *world) nodeLoads() []regionLoad {
	return slices.Concat(w.snapshotLoad(), w.catchUpLoad(), w.leaderZonesLoad())
}

func (w *world) snapshotLoad() []regionLoad {
	clusters := layout{
		path:    path{roundTripMs: 200, mbit: 100},
		oneFar:  true,
		tenants: 1,
		// Both must have dropped the beginning of their logs.
		flags: map[*rig.Program][]string{
			rig.Flotilla: {"--snapshot-threshold", "32MiB"},
			rig.Etcd:     {"--snapshot-count", "10", "--snapshot-catchup-entries", "5"},
		},
		fill: func(ctx context.Context, c *cluster) error {
			if err := stopFarNode(ctx, c); err != nil {
				return err
			}
			return c.fillTenants(ctx, snapshotBytes+1<<20)
		},
	}
	return w.on(clusters, regionLoad{
		tableLoad: tableLoad{
			name:    "snapshot",
			title:   "32 MiB of a snapshot cross the path",
			prepare: underOneLeader(w.sendSnapshot),
		},
		figures: []string{secondsName},
	})
}

// stopFarNode prepares for rounds that begin and end with farNode down.
func stopFarNode(ctx context.Context, c *cluster) error {
	if err := pinLeaders(ctx, c); err != nil {
		return err
	}
	return c.Members[farNode].Stop(ctx)
}

// fillTenants writes about that many bytes to each tenant, with an entry for each value.
func (c *cluster) fillTenants(ctx context.Context, bytes int) error {
	tenants := c.tenantsAt[leadingNode]
	value := randomValue(stateValueBytes)
	return inParallel(bytes/len(value)*len(tenants), 8, func(i int) error {
		_, err := tenants.of(i).Put(ctx, key(trafficKeys+i), value)
		return err
	})
}

// sendSnapshot times a snapshot on the wire, because what the two systems do before it differs.
func (w *world) sendSnapshot(ctx context.Context, m *meter) error {
	if err := m.leaveFarNodeBehind(ctx); err != nil {
		return err
	}
	far := m.Members[farNode]
	from := w.sentToFarNode(m.cluster) + greetingBytes
	if err := far.Start(); err != nil {
		return err
	}
	if err := w.awaitSent(ctx, m.cluster, from); err != nil {
		return err
	}
	began := time.Now()
	if err := w.awaitSent(ctx, m.cluster, from+snapshotBytes); err != nil {
		return err
	}
	m.figures[secondsName] = time.Since(began).Seconds()

	if err := m.awaitFarNode(ctx); err != nil {
		return err
	}
	if !m.IsEtcd() {
		if err := checkRebuilt(ctx, far); err != nil {
			return err
		}
	}
	return far.Stop(ctx)
}

// leaveFarNodeBehind makes the stopped farNode need a snapshot, without making the state larger.
// Flotilla shortens its log only after many bytes, and etcd cannot start from an empty disk.
func (c *cluster) leaveFarNodeBehind(ctx context.Context) error {
	if !c.IsEtcd() {
		return c.Members[farNode].Wipe()
	}

	// After it has sent a snapshot, etcd keeps its whole log for 30 s. A restart is quicker.
	leader := c.Members[leadingNode]
	if err := errors.Join(leader.Kill(), leader.Start()); err != nil {
		return err
	}
	if err := c.gatherLeaders(ctx); err != nil {
		return err
	}
	return inParallel(200, 4, func(int) error {
		_, err := c.tenantsAt[leadingNode][0].Put(ctx, key(0), "")
		return err
	})
}

// checkRebuilt waits until a node of flotilla votes again, and checks that what was timed was a
// snapshot and not the log.
func checkRebuilt(ctx context.Context, node *rig.Member) error {
	if err := node.WaitReady(ctx); err != nil {
		return err
	}
	received, err := node.Metric(ctx, "flotilla_snapshot_received_bytes_total")
	if err == nil && received < 0.95*snapshotBytes {
		return fmt.Errorf("only %.0f bytes came as a snapshot", received)
	}
	return err
}

func (w *world) awaitSent(ctx context.Context, c *cluster, bytes int64) error {
	return rig.Eventually(ctx, func(context.Context) error {
		if left := bytes - w.sentToFarNode(c); left > 0 {
			return fmt.Errorf("%d bytes have not been sent", left)
		}
		return nil
	})
}

// awaitFarNode waits until farNode has applied what the tenants have written so far.
func (c *cluster) awaitFarNode(ctx context.Context) error {
	n := len(c.tenantsAt[farNode])
	return inParallel(n, n, func(tenant int) error {
		want, err := c.tenantsAt[leadingNode][tenant].Get(ctx, key(0))
		if err != nil {
			return err
		}
		return rig.Eventually(ctx, func(ctx context.Context) error {
			got, err := c.tenantsAt[farNode][tenant].Get(ctx, key(0), clientv3.WithSerializable())
			if err == nil && got.Header.Revision < want.Header.Revision {
				return fmt.Errorf("the far node is at revision %d of %d", got.Header.Revision, want.Header.Revision)
			}
			return err
		})
	})
}

func (w *world) catchUpLoad() []regionLoad {
	clusters := layout{
		path:    path{roundTripMs: 30, mbit: 50},
		oneFar:  true,
		tenants: 5,
		// A snapshot would also carry what the node has got in earlier rounds.
		flags: map[*rig.Program][]string{rig.Flotilla: {"--snapshot-threshold", "1GiB"}},
		fill:  stopFarNode,
	}
	return w.on(clusters, regionLoad{
		tableLoad: tableLoad{
			name:        "catch-up",
			title:       "a node lacks 12 MB of log in each of 5 tenants",
			prepare:     underOneLeader(w.catchUp),
			withoutEtcd: true, // The yardstick is 1, and etcd would make the run much longer.
		},
		figures: []string{sentName, secondsName},
	})
}

func (w *world) catchUp(ctx context.Context, m *meter) error {
	const bytesEach = 12_000_000
	if err := m.fillTenants(ctx, bytesEach); err != nil {
		return err
	}
	far := m.Members[farNode]
	before := w.sentToFarNode(m.cluster)
	began := time.Now()
	if err := far.Start(); err != nil {
		return err
	}

	// New entries make the leaders try to send while the path is full.
	tenants := m.tenantsAt[leadingNode]
	trickle := tenants.ownKeysLoad(len(tenants), 5, workload.Mix{Keys: 1}, workload.Request{Kind: workload.Put})
	if _, err := trickle.play(ctx, m.awaitFarNode); err != nil {
		return err
	}
	sent := w.sentToFarNode(m.cluster) - before
	m.figures[secondsName] = time.Since(began).Seconds()
	m.figures[sentName] = float64(sent) / float64(bytesEach*len(tenants))
	if m.figures[sentName] < 1 {
		return fmt.Errorf("the far node seems to have caught up after only %d bytes", sent)
	}
	return far.Stop(ctx)
}

func (w *world) leaderZonesLoad() []regionLoad {
	clusters := layout{
		path:    path{roundTripMs: 80, mbit: 100},
		oneFar:  true,
		zones:   "abbcc",
		tenants: 16,
		flags:   map[*rig.Program][]string{rig.Flotilla: {"--replication", "5"}},
		fill: func(ctx context.Context, c *cluster) error {
			_, err := c.Admin(ctx, "cluster", "set", "leader-zones", "b,c")
			return err
		},
	}
	return w.on(clusters, regionLoad{
		tableLoad: tableLoad{
			name:        "leader-zones",
			title:       "10 s after one of 4 nodes in `leader-zones` stops; put, the worst of 16 tenants",
			prepare:     withoutSetup(stopNearNode),
			withoutEtcd: true, // It has no such setting.
		},
		figures: []string{farLeadersName, medianName},
	})
}

func stopNearNode(ctx context.Context, m *meter) error {
	// The near nodes take turns, because one that restarts often gets no leaderships for minutes.
	nearNodes := len(m.Members) - 1
	stopping := 1 + m.roundIndex%nearNodes
	asked := 1 + (m.roundIndex+1)%nearNodes
	isReady := func(ctx context.Context) error { return m.checkLeadersAreNear(ctx, stopping) }
	if err := rig.Eventually(ctx, isReady); err != nil {
		return err
	}
	// A leader prefers a successor that has all entries, so let the far node be among those.
	if err := m.awaitFarNode(ctx); err != nil {
		return err
	}
	stopped := m.Members[stopping]
	if err := stopped.Stop(ctx); err != nil {
		return err
	}
	if err := sleepFor(10 * time.Second)(ctx); err != nil {
		return err
	}

	outside, err := m.tenantsLedBy(ctx, farNode)
	if err != nil {
		return err
	}
	m.figures[farLeadersName] = float64(outside)
	puts := traffic{kind: workload.Put, clients: 10, rate: 5}
	results, err := m.playFor(ctx, time.Second, puts.through(m.tenantsAt[asked]...))
	m.setWorst(results)
	return errors.Join(err, stopped.Start())
}

// checkLeadersAreNear checks that farNode leads nothing, and stopping has something to hand over.
func (c *cluster) checkLeadersAreNear(ctx context.Context, stopping int) error {
	far, farErr := c.tenantsLedBy(ctx, farNode)
	near, nearErr := c.tenantsLedBy(ctx, stopping)
	if err := errors.Join(farErr, nearErr); err != nil {
		return err
	}
	if far > 0 || near < 3 {
		return fmt.Errorf("the far node leads %d tenants, and the one to be stopped %d", far, near)
	}
	return nil
}
