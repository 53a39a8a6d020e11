package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
)

var (
	only  = flag.String("only", "", "table, loss: `regexp` for the names of the loads")
	scale = flag.Float64("scale", 1, "table, loss: factor for the requests of a round; below 1 it also shrinks the data")
	older = flag.String("older", "", "table, loss: another `program` of flotilla, which is measured as a third system")
)

// olderName is the name of the system that -older gives.
const olderName = "older"

// tableLoad is one row of the table.
type tableLoad struct {
	name, title string
	// data is what the load finds. Neighbours with the same data share their clusters. Any other
	// load gets new ones, so that its memory has nothing that an earlier load has left.
	data *dataset
	// prepare runs once on each system. Its context lasts for all rounds.
	prepare preparer
	// worst also shows the slowest request of all rounds.
	worst bool
	// long makes it run only with -saturate, for a single round.
	long bool
}

type (
	preparer func(context.Context, *cluster) (round, error)
	// round measures once, and checks the answers. Its context ends with it.
	round func(context.Context, *meter) error
)

// unprepared is the preparer of a round that keeps nothing for the next.
func unprepared(r round) preparer {
	return func(context.Context, *cluster) (round, error) { return r, nil }
}

func tableLoads() []tableLoad {
	return slices.Concat(writeLoads(), readLoads(), millionLoads(), watchLoads(), leaseLoads(), gapLoads())
}

// scaled returns a number of requests, and sized an amount of data or clients, as -scale
// changes them.
func scaled(n int) int { return max(1, int(float64(n)**scale)) }
func sized(n int) int  { return min(n, scaled(n)) }

// system is one side of the comparison.
type system struct {
	name string
	rig.Options
}

// tableSystems returns flotilla, etcd and perhaps -older, on loopback unless there are places.
func tableSystems(places []rig.Place) (all []system) {
	for _, program := range systems {
		o := options(program)
		o.Places, o.Secure = places, *withTLS || len(places) > 0 // off loopback, flotilla wants TLS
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
func table(ctx context.Context) error {
	return (&comparison{systems: tableSystems(nil), setting: setting()}).run(ctx, tableLoads(), *only)
}

// comparison is one run of the table.
type comparison struct {
	systems []system
	setting string

	clusters []*cluster // by system
	data     *dataset   // that the clusters have
}

// run goes on after a load that fails, and returns the errors of all.
func (t *comparison) run(ctx context.Context, loads []tableLoad, pattern string) (err error) {
	chosen, err := regexp.Compile(pattern)
	if err != nil {
		return fmt.Errorf("-only: %w", err)
	}

	loads = slices.DeleteFunc(loads, func(l tableLoad) bool {
		return !chosen.MatchString(l.name) || l.long && *saturateFor == 0
	})
	if len(loads) == 0 {
		return fmt.Errorf("-only: no load matches %q; the load saturated also needs -saturate", pattern)
	}
	if *jsonFile == "" {
		*jsonFile = filepath.Join(*dir, fmt.Sprintf("flotilla-etcd-bench-%d.json", os.Getpid()))
		fmt.Println("The figures go to", *jsonFile)
	}

	for _, l := range loads {
		began := time.Now()
		failed := t.measure(ctx, l)
		if ctx.Err() != nil {
			break
		}
		if failed == nil {
			fmt.Printf("%s: %.1f s\n", l.name, time.Since(began).Seconds())
			continue
		}
		fmt.Printf("%s FAILED: %v\n", l.name, failed)
		err = errors.Join(err, fmt.Errorf("%s: %w", l.name, failed), t.close())
		for _, s := range t.systems { // the file may have figures of an earlier run
			err = errors.Join(err, record(t.subject(l, s.name), sample{failedName: 1}))
		}
	}
	return errors.Join(err, ctx.Err(), t.close(), printTable(t.setting))
}

func (t *comparison) subject(l tableLoad, system string) subject {
	return subject{Scenario: "table", Load: l.name, Setting: t.setting, System: system}
}

func (t *comparison) measure(ctx context.Context, l tableLoad) error {
	if l.data == nil || l.data != t.data {
		if err := t.close(); err != nil {
			return err
		}
		t.clusters = make([]*cluster, len(t.systems))
		t.data = l.data
		err := t.each(func(i int) (err error) {
			t.clusters[i], err = cmp.Or(l.data, new(dataset)).open(ctx, t.systems[i])
			return err
		})
		if err != nil {
			return err
		}
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	prepared := make([]round, len(t.systems))
	err := t.each(func(i int) (err error) {
		prepared[i], err = l.prepare(ctx, t.clusters[i])
		if err != nil {
			return err
		}
		return t.clusters[i].awaitCPUIdle()
	})
	if err != nil {
		return err
	}
	return t.alternate(ctx, l, prepared)
}

// each calls f for all systems at once.
func (t *comparison) each(f func(i int) error) error {
	return inParallel(len(t.systems), len(t.systems), func(i int) error {
		if err := f(i); err != nil {
			return fmt.Errorf("%s: %w", t.systems[i].name, err)
		}
		return nil
	})
}

// alternate measures each system -rounds times, and records that. Another one goes first in each
// round, and the others idle.
func (t *comparison) alternate(ctx context.Context, l tableLoad, prepared []round) (err error) {
	n, samples := *rounds, make([][]sample, len(t.systems))
	if l.long {
		n = 1
	}

	for turn := range n * len(t.systems) {
		index := turn / len(t.systems)
		i := (turn + index) % len(t.systems)
		m := &meter{
			cluster: t.clusters[i],
			index:   index,
			last:    index == n-1,
			name:    fmt.Sprint(l.name, ".", t.systems[i].name, index+1),
		}
		if err := m.run(ctx, prepared[i]); err != nil {
			return fmt.Errorf("%s: %w", t.systems[i].name, err)
		}
		samples[i] = append(samples[i], m.figures)
	}

	for i, s := range t.systems {
		err = errors.Join(err, record(t.subject(l, s.name), samples[i]...))
	}
	return err
}

func (t *comparison) close() (err error) {
	for _, c := range t.clusters {
		if c != nil {
			err = errors.Join(err, c.close())
		}
	}
	t.clusters, t.data = nil, nil
	return err
}
