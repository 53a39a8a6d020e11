package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"flotilla/integration/etcd/rig"
)

// besideName is the name of the scenario that measures what a quiet tenant costs a busy one.
const besideName = "beside"

const (
	// The busy tenant has the clients and the keys of the table's load put-1000.
	crowdClients, crowdKeys = 1000, 10_000
	// The quiet tenants together make quietRate puts a second, from quietClients clients. A round
	// of 10 s then has 500 samples.
	quietRate, quietClients = 50, 5
	// farQuietClients make them with -cloud. Each has one put under way, so five would fall behind
	// if a put took two long round trips.
	farQuietClients = 25
	// crowdWarmUp is how long the busy tenant runs before a round is measured. A node's heap grows
	// for about three seconds, and the faults of those fresh pages take up to half of its rate.
	crowdWarmUp = 4 * time.Second
	// busyTenants is the number of those in the load five-busy, which share the clients.
	busyTenants = 5
	// The busy tenant of the load large-beside has so many clients and keys, and values of that size.
	// A round's values must fit the default quota, so a fast machine needs a short -duration.
	largeClients, largeKeys, largeBytes = 50, 20, 32 << 10
)

// besideLoads returns the busy tenant alone, and beside quiet ones. Each has its own clusters, so
// that nothing that the nodes remember of a neighbour affects another.
//
// The tenant with the number 0 has the busy one's cluster of etcd, and is left out. The quiet ones
// share a second etcd, since twenty idle ones would take much of the machine.
func besideLoads() []tableLoad {
	return []tableLoad{
		{name: "busy-alone", title: "1,000 clients that put", prepare: busyTenant("crowd", 0)},
		{
			name:    "busy-beside",
			title:   "the same, beside a tenant with 50 puts a second",
			data:    &dataset{tenants: 2},
			prepare: busyTenant("crowd", 1),
		},
		{
			name:    "busy-beside-20",
			title:   "beside twenty that make those puts together",
			data:    &dataset{tenants: 21, maxEtcds: 2},
			prepare: busyTenant("crowd", 20),
		},
		{
			name:    "large-beside",
			title:   "50 clients that put 32 KiB, beside a tenant with 50 puts a second",
			data:    &dataset{tenants: 2},
			prepare: busyTenant("large", 1),
		},
		{
			name:        "five-busy",
			title:       "five tenants share the 1,000 clients, beside a quiet one",
			data:        &dataset{tenants: busyTenants + 1},
			prepare:     busyTenant("crowds", 1),
			withoutEtcd: true,
		},
	}
}

// beside measures besideLoads on each system, in rounds of -duration. With -cloud, the peers are
// far and the disks slow, as -cloud-delay and -cloud-write say.
func beside(ctx context.Context) error { return compare(ctx, besideName, besideLoads()) }

// busyTenant prepares rounds with a kind of noise (makeNoise). A round's latencies are those of the
// cluster's last quietTenants tenants.
func busyTenant(kind string, quietTenants int) preparer {
	return func(ctx context.Context, c *cluster) (round, error) {
		return func(ctx context.Context, m *meter) error {
			endProfiles := m.profile(m.name)
			noise := make(chan error, 1)
			var rate float64
			go func() {
				var err error
				rate, err = c.noiseFromSubprocess(ctx, kind, c.Endpoints()...)
				noise <- err
			}()
			awaitNoise := func(context.Context) error { return <-noise }

			var err error
			if quietTenants == 0 {
				err = awaitNoise(ctx)
			} else {
				_, warmUpErr := c.quietPuts(quietTenants).play(ctx, sleepFor(crowdWarmUp))
				quiet, quietErr := c.quietPuts(quietTenants).play(ctx, awaitNoise)
				m.setLatencies(inMs(quiet.All.P50), inMs(quiet.All.P99), inMs(quiet.All.Max))
				err = errors.Join(warmUpErr, quietErr)
			}
			m.figures[rateName] = rate
			return errors.Join(err, endProfiles(), c.endBusyRound(ctx))
		}, fill(ctx, c.root, scaledDown(crowdKeys), *valueBytes)
	}
}

// quietPuts returns the load of the cluster's last tenants. It asks the nodes in turn, so that its
// latencies do not depend on which of them happens to lead.
func (c *cluster) quietPuts(tenants int) *load {
	value := randomValue(*valueBytes)
	var turns atomic.Int64
	clients := quietClients
	if *cloud {
		clients = farQuietClients
	}
	return c.pool.customLoad(clients, quietRate/float64(clients), func(ctx context.Context, _ int) error {
		turn := int(turns.Add(1))
		atNode := c.tenantsAt[turn%c.Nodes]
		_, err := atNode[len(atNode)-1-turn%tenants].Put(ctx, key(0), value)
		return err
	})
}

// endBusyRound removes the round's history, so that all rounds begin alike. It waits until that is
// done, because the next round is another system's.
func (c *cluster) endBusyRound(ctx context.Context) error {
	err := c.compactAll(ctx)
	for _, tenants := range c.tenantsAt[:min(len(c.tenantsAt), 1)] {
		for _, tenant := range tenants {
			err = errors.Join(err, compactAllOf(ctx, tenant))
		}
	}
	if err == nil && c.Server == rig.Flotilla {
		err = sleepFor(sweepDelay)(ctx)
	}
	return errors.Join(err, c.awaitCPUIdle())
}

// besideTable returns a line for each load and system that has figures.
func besideTable(rows []row, setting string) (text string) {
	for _, l := range besideLoads() {
		for _, system := range []string{rig.Flotilla.Name, rig.Etcd.Name, olderName} {
			r, ok := findRow(rows, subject{Scenario: besideName, Load: l.name, Setting: setting}, system)
			if ok {
				text += tableLine(slices.Concat([]string{"`" + l.name + "`", l.title, system}, besideCells(r)))
			}
		}
	}
	if text == "" {
		return ""
	}
	columns := []string{
		"name", strings.TrimSuffix("load, "+setting, ", "), "system",
		"busy tenant's puts a second", "quiet tenant's median in ms", "its p99", "its slowest of all rounds",
	}
	return fmt.Sprint("\n", tableLine(columns), "|---|---|---|--:|--:|--:|--:|\n", text)
}

func besideCells(r row) []string {
	if r.Median[failedName] > 0 {
		return []string{"FAILED", "", "", ""}
	}
	rate := rounded(r.Median[rateName])
	if _, hasQuiet := r.Median[p99Name]; !hasQuiet {
		return []string{rate, "", "", ""}
	}
	return []string{rate, rounded(r.Median[medianName]), rounded(r.Median[p99Name]), rounded(r.most(slowestName))}
}
