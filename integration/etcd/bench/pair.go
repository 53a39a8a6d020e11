package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"flotilla/integration/etcd/rig"
)

// systems are those that are compared, ours first.
var systems = [2]*rig.Program{rig.Flotilla, rig.Etcd}

// pair is a cluster of each system. While one is measured, the other idles.
type pair [2]*cluster

// withPair runs f on new clusters that have their clients and -stored keys.
func withPair(ctx context.Context, o [2]rig.Options, f func(context.Context, pair) error) error {
	return with(ctx, o[0], func(ctx context.Context, ours *cluster) error {
		return with(ctx, o[1], func(ctx context.Context, theirs *cluster) error {
			both := pair{ours, theirs}
			for _, c := range both {
				if err := c.connectLoad(ctx); err != nil {
					return err
				}
				if err := fill(ctx, c.pool[0], *storedKeys, *valueBytes); err != nil {
					return err
				}
			}
			return f(ctx, both)
		})
	})
}

func onBoth(f func(context.Context, pair) error) func(context.Context) error {
	return func(ctx context.Context) error {
		var o [2]rig.Options
		for i, system := range systems {
			o[i] = options(system)
			o[i].Secure = *withTLS
		}
		return withPair(ctx, o, f)
	}
}

// setting puts the flags that change the clients into words, after those that are given.
func setting(words ...string) string {
	for _, option := range []struct {
		on   bool
		word string
	}{{*withTLS, "TLS"}, {*withAuth, "Auth"}, {*leaderOnly, "at the leader"}} {
		if option.on {
			words = append(words, option.word)
		}
	}
	return strings.Join(words, ", ")
}

// connectLoad sets c.root and c.pool.
func (c *cluster) connectLoad(ctx context.Context) (err error) {
	if err = c.connectRoot(ctx); err == nil {
		c.pool, err = c.newPool(ctx)
	}
	return err
}

// alternate measures each system -rounds times, and records that.
func (both pair) alternate(of subject, measure func(*cluster) (result, error)) (results [2][]result, err error) {
	for turn := range 2 * *rounds {
		i := (turn + turn/2) % 2 // each goes first in every other round
		r, err := measure(both[i])
		if err != nil {
			return results, fmt.Errorf("%s at %s: %w", cmp.Or(of.Load, of.Scenario), both[i].Server.Name, err)
		}
		results[i] = append(results[i], r)
	}
	for i, c := range both {
		var samples []sample
		for _, r := range results[i] {
			samples = append(samples, r.sample())
		}
		of.System = c.Server.Name
		if err := record(of, samples...); err != nil {
			return results, err
		}
	}
	return results, nil
}

// compareShapes prints a table with a row for each shape of a list.
func (both pair) compareShapes(ctx context.Context, of subject, shapes string) error {
	fmt.Println("| flotilla / etcd | per second | ratio | median, ms | p99, ms | p99.9, ms | nodes' CPU per request, µs | client CPU, µs |")
	fmt.Println("|---|---|---|---|---|---|---|---|")
	for shape := range strings.SplitSeq(shapes, ",") {
		of.Load = shape
		results, err := both.alternate(of, func(c *cluster) (result, error) { return c.measureShape(ctx, shape) })
		if err != nil {
			return err
		}
		a, b := median(results[0]), median(results[1])
		fmt.Printf("| %s | %.0f / %.0f | %.2f | %.2f / %.2f | %.1f / %.1f | %.1f / %.1f | %.0f / %.0f | %.0f / %.0f |\n", shape,
			a[perSecond], b[perSecond], a[perSecond]/b[perSecond], a[p50], b[p50], a[p99], b[p99], a[p999], b[p999],
			a[cpuPerOp], b[cpuPerOp], a[clientCPUPerOp], b[clientCPUPerOp])
	}
	return nil
}
