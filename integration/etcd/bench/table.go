package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
)

var (
	only  = flag.String("only", "", "table, disks, width, beside, loss, cuts, regions: `regexp` for the names of the loads")
	scale = flag.Float64("scale", 1, "table, width, loss, regions: factor for the requests of a round; below 1 it also shrinks the data")
	older = flag.String("older", "", "table, disks, width, noisy, beside, loss, cuts, regions: another `program` of flotilla, which is measured as a third system")
)

// olderName is the name of the third system in the table, the program that the flag -older names.
const olderName = "older"

// tableLoad is one row of the table that compares flotilla with etcd, such as "put, 100 clients".
//
// Each of the compared programs gets a cluster of its own. The load is prepared once on each
// cluster, and then measured in several rounds. The figures of the rounds are saved in a JSON file
// (see report.go), and the table is printed from that file.
type tableLoad struct {
	name, title string
	// data is what the clusters hold when the load begins. Consecutive loads with the same data
	// share their clusters. Any other load gets new clusters, so that its figure for memory
	// includes nothing that an earlier load has left.
	data *dataset
	// prepare sets the load up, once on each system. Its context lasts for all rounds.
	prepare preparer
	// showSlowest makes the table also show the slowest request of all rounds.
	showSlowest bool
	// long makes the load run only with -saturate, and for as many rounds as -saturate-rounds says.
	long bool
	// withoutEtcd measures only flotilla. Loads that share their data must agree in it.
	withoutEtcd bool
	// withFloor also measures the floor, which takes only plain puts. Such a load has no data.
	withFloor bool
}

type (
	// preparer sets a load up on a cluster, and returns the function that measures one round of it.
	preparer func(context.Context, *cluster) (round, error)
	// round runs one round of a load, and checks the answers. Its context is canceled when it
	// returns.
	round func(context.Context, *meter) error
)

// withoutSetup returns a preparer for a round that needs no set-up and keeps nothing for the
// next round.
func withoutSetup(r round) preparer {
	return func(context.Context, *cluster) (round, error) { return r, nil }
}

func tableLoads() []tableLoad {
	return slices.Concat(writeLoads(), readLoads(), millionLoads(), watchLoads(), leaseLoads(), gapLoads())
}

// scaled multiplies a number of requests by the flag -scale. scaledDown does the same for an amount
// of data or a number of clients, but never returns more than n.
func scaled(n int) int     { return max(1, int(*scale*float64(n))) }
func scaledDown(n int) int { return min(n, scaled(n)) }

// system is one side of the comparison.
type system struct {
	name string
	rig.Options
}

// tableSystems returns the systems to compare: flotilla, etcd, and the program of -older if that
// flag is set. places are the network namespaces in which the nodes run. If there are none, the
// nodes run on loopback.
func tableSystems(places []rig.Place) (all []system) {
	for _, program := range systems {
		o := options(program)
		o.Places = places
		// On other addresses than loopback, flotilla requires TLS.
		o.Secure = *withTLS || len(places) > 0
		all = append(all, system{program.Name, o})
	}
	if *older != "" {
		o := all[0].Options
		o.Build = testbed.NewProgram(olderName, func() (string, error) {
			return filepath.Abs(*older)
		})
		all = append(all, system{olderName, o})
	}
	return all
}

// table measures each load on each system, and prints the table of docs/reference/performance.md.
func table(ctx context.Context) error { return compare(ctx, "table", tableLoads()) }

// compare measures the loads of a scenario on each system, at the site that the flags describe.
func compare(ctx context.Context, scenario string, loads []tableLoad) error {
	return withSite(func(s *site) error {
		comp := &comparison{systems: tableSystems(nil), scenario: scenario, setting: s.setting}
		if *cloud {
			comp.systems = tableSystems(s.places)
		}
		for i := range comp.systems {
			comp.systems[i].Disks = s.disks
		}
		if !*cloud && !*withTLS && !*withAuth { // The floor has neither TLS nor users.
			comp.systems = append(comp.systems, floorSystem())
		}
		return comp.run(ctx, loads, *only)
	})
}

// comparison is one run of the table.
type comparison struct {
	systems []system
	// scenario names the rows in the JSON file. If it is empty, they are those of "table".
	scenario string
	// setting describes the conditions of the measurement in words, such as "TLS".
	setting string

	sides    []system   // the systems that take part in the present load
	clusters []*cluster // one for each side
	data     *dataset   // the data that the clusters hold
}

// run measures the loads whose names match pattern, and prints the table. It goes on after a load
// fails, and returns the errors of all loads.
func (comp *comparison) run(ctx context.Context, loads []tableLoad, pattern string) (err error) {
	chosen, err := regexp.Compile(pattern)
	if err != nil {
		return fmt.Errorf("-only: %w", err)
	}

	loads = slices.DeleteFunc(loads, func(l tableLoad) bool {
		return !chosen.MatchString(l.name) || (l.long && *saturateFor == 0)
	})
	if len(loads) == 0 {
		return fmt.Errorf("-only: no load matches %q; the load saturated also needs -saturate", pattern)
	}
	if *jsonFile == "" {
		// A pid would not tell runs apart, because in new namespaces it is much the same each time.
		*jsonFile = filepath.Join(*dir, fmt.Sprintf("flotilla-etcd-bench-%d.json", time.Now().UnixMilli()))
		fmt.Println("The figures go to", *jsonFile)
	}

	for _, l := range loads {
		began := time.Now()
		failed := comp.measure(ctx, l)
		if ctx.Err() != nil {
			break
		}
		if failed == nil {
			fmt.Printf("%s: %.1f s\n", l.name, time.Since(began).Seconds())
			continue
		}
		fmt.Printf("%s FAILED: %v\n", l.name, failed)
		err = errors.Join(err, fmt.Errorf("%s: %w", l.name, failed), comp.close())
		// Record the failure, in place of any figures that an earlier run left in the file.
		for _, s := range comp.sides {
			err = errors.Join(err, record(comp.subject(l, s.name), sample{failedName: 1}))
		}
	}
	return errors.Join(err, ctx.Err(), comp.close(), comp.print())
}

func (comp *comparison) subject(l tableLoad, system string) subject {
	return subject{Scenario: cmp.Or(comp.scenario, "table"), Load: l.name, Setting: comp.setting, System: system}
}

// measure prepares one load on all systems, and measures it. It starts new clusters, unless the
// present ones hold the data that the load asks for.
func (comp *comparison) measure(ctx context.Context, l tableLoad) error {
	comp.sides = slices.DeleteFunc(slices.Clone(comp.systems), func(s system) bool {
		if s.name == floorName {
			return !l.withFloor
		}
		return l.withoutEtcd && s.Server == rig.Etcd
	})
	if l.data == nil || l.data != comp.data {
		if err := comp.replaceClusters(ctx, l.data); err != nil {
			return err
		}
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	prepared := make([]round, len(comp.sides))
	err := comp.each(func(i int) (err error) {
		prepared[i], err = l.prepare(ctx, comp.clusters[i])
		if err != nil {
			return err
		}
		return comp.clusters[i].awaitCPUIdle()
	})
	if err != nil {
		return err
	}
	return comp.alternate(ctx, l, prepared)
}

// replaceClusters closes the present clusters, and starts one for each system that holds data. If
// data is nil, the new clusters are empty.
func (comp *comparison) replaceClusters(ctx context.Context, data *dataset) error {
	if err := comp.close(); err != nil {
		return err
	}
	comp.clusters = make([]*cluster, len(comp.sides))
	comp.data = data
	return comp.each(func(i int) (err error) {
		comp.clusters[i], err = cmp.Or(data, new(dataset)).open(ctx, comp.sides[i])
		return err
	})
}

// each calls f for all systems concurrently.
func (comp *comparison) each(f func(i int) error) error {
	return inParallel(len(comp.sides), len(comp.sides), func(i int) error {
		if err := f(i); err != nil {
			return fmt.Errorf("%s: %w", comp.sides[i].name, err)
		}
		return nil
	})
}

// alternate measures each system -rounds times, and records the samples. The systems take turns at
// going first, and the others are idle while one is measured.
func (comp *comparison) alternate(ctx context.Context, l tableLoad, prepared []round) (err error) {
	n, samples := *rounds, make([][]sample, len(comp.sides))
	if l.long {
		n = max(*saturateRounds, 1)
	}

	for index := range n {
		for turn := range comp.sides {
			// i is the system whose turn it is. With two systems, the order is 0 1, 1 0, 0 1,
			// and so on.
			i := (index + turn) % len(comp.sides)
			m := &meter{
				cluster:     comp.clusters[i],
				roundIndex:  index,
				isLastRound: index == n-1,
				name:        fmt.Sprint(l.name, ".", comp.sides[i].name, index+1),
			}
			if err := m.run(ctx, prepared[i]); err != nil {
				return fmt.Errorf("%s: %w", comp.sides[i].name, err)
			}
			samples[i] = append(samples[i], m.figures)
		}
	}

	for i, s := range comp.sides {
		err = errors.Join(err, record(comp.subject(l, s.name), samples[i]...))
	}
	return err
}

func (comp *comparison) close() (err error) {
	for _, c := range comp.clusters {
		if c != nil {
			err = errors.Join(err, c.close())
		}
	}
	comp.clusters, comp.data = nil, nil
	return err
}
