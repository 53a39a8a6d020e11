package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"flotilla/integration/etcd/rig"
)

// besideName is the name of the scenario that measures what a quiet tenant costs a busy one.
const besideName = "beside"

const (
	// The busy tenant has the clients and the keys of the table's load put-1000.
	crowdClients, crowdKeys = 1000, 10_000
	// quietRate is the quiet tenant's puts a second.
	quietRate = 2
)

// besideLoads returns the busy tenant alone, and beside the quiet one. Each has its own clusters,
// so that nothing that the nodes remember of a neighbour affects the former.
func besideLoads() []tableLoad {
	return []tableLoad{
		{name: "busy-alone", title: "1,000 clients that put", prepare: busyTenant},
		{
			name:  "busy-beside",
			title: "the same, beside a tenant with two puts a second",
			// etcd gets a second cluster for the tenant with the number 1, which is the quiet one.
			data:    &dataset{tenants: 2},
			prepare: busyTenant,
		},
	}
}

// beside measures besideLoads on each system, in rounds of -duration.
func beside(ctx context.Context) error {
	comp := &comparison{systems: tableSystems(nil), scenario: besideName, setting: setting()}
	return comp.run(ctx, besideLoads(), *only)
}

// busyTenant prepares rounds in which the default keyspace is busy. If the cluster has tenants, a
// round's latencies are those of the quiet one.
func busyTenant(ctx context.Context, c *cluster) (round, error) {
	return func(ctx context.Context, m *meter) error {
		busy := func(ctx context.Context) (err error) {
			m.figures[rateName], err = noiseFromSubprocess(ctx, "crowd", c.Endpoints()...)
			return err
		}
		if len(c.tenantsAt[0]) == 0 {
			return errors.Join(busy(ctx), c.endBusyRound(ctx))
		}
		quiet, err := c.quietPuts().play(ctx, busy)
		m.setLatencies(inMs(quiet.All.P50), inMs(quiet.All.P99), inMs(quiet.All.Max))
		return errors.Join(err, c.endBusyRound(ctx))
	}, fill(ctx, c.root, scaledDown(crowdKeys), *valueBytes)
}

// quietPuts returns the quiet tenant's load. It asks the nodes in turn, so that its latencies do
// not depend on which of them happens to lead.
func (c *cluster) quietPuts() *load {
	value, turn := randomValue(*valueBytes), 0
	return c.pool.customLoad(1, quietRate, func(ctx context.Context, _ int) error {
		turn++
		_, err := c.tenantsAt[turn%c.Nodes][1].Put(ctx, key(0), value)
		return err
	})
}

// endBusyRound removes the round's history, so that all rounds begin alike. It waits until that is
// done, because the next round is another system's.
func (c *cluster) endBusyRound(ctx context.Context) error {
	err := c.compactAll(ctx)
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
