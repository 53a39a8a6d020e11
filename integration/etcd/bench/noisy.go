package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/util/latency"
)

var (
	noisyLoads   = flag.String("noisy-loads", "writer,lister,import", "noisy: what the busy tenant does")
	noisyClients = flag.Int("noisy-clients", 100, "noisy, guesses: clients of the writer and of the flood; the lister has a tenth as many")
	noisyMiB     = flag.Int("noisy-mib", 128, "noisy: about the size of the import")
)

// listedKeys is the number of keys that each request of the lister reads.
const listedKeys = 10_000

// noisy measures how much a busy tenant slows quiet keyspaces down. A quiet keyspace gets puts at a
// low, fixed rate. noisy measures the quiet keyspaces alone, and then beside each kind of busy
// tenant in -noisy-loads: a writer, a lister of many keys, or an import. The busy tenant's load is
// the "noise".
//
// The noise runs in another keyspace of the same cluster. As a baseline, it also runs at a separate
// etcd that shares only the machine with the quiet keyspaces. The program of -older gets a cluster
// with quiet keyspaces and noise of its own.
//
// c.measure runs the quiet load for as long as its last argument runs, and returns the load's
// figures, such as its p99 latency.
func noisy(ctx context.Context, c *cluster) (err error) {
	// The 0 is the number of watches.
	quiet, err := c.quietTenants(ctx, *neighbours, 0)
	if err != nil {
		return err
	}

	targets := []noiseTarget{{name: c.Server.Name, noisy: c, home: c, quiet: quiet}}
	for _, s := range tableSystems(nil)[1:] {
		s.Secure = c.Secure // -tls does not apply to c
		other, startErr := startCluster(ctx, s.Options)
		if startErr != nil {
			return startErr
		}
		defer func() { err = errors.Join(err, other.close()) }()

		target := noiseTarget{name: s.name, noisy: other, home: c, quiet: quiet}
		if s.name == olderName {
			target.home = other
			target.quiet, err = other.quietTenants(ctx, *neighbours, 0)
			if err != nil {
				return err
			}
		}
		targets = append(targets, target)
	}

	alone, err := c.measure(ctx, "noisy-alone", quiet, sleepFor(*duration))
	if err != nil {
		return err
	}

	fmt.Println("alone:", alone.speed())
	for kind := range strings.SplitSeq(*noisyLoads, ",") {
		if err := measureBesideNoise(ctx, kind, targets); err != nil {
			return err
		}
	}
	return nil
}

// noiseTarget is a cluster for the busy tenant, and the quiet load that is measured meanwhile. That
// load goes to the cluster home.
type noiseTarget struct {
	name        string
	noisy, home *cluster
	quiet       *load
}

// noiseRounds holds the figures of one kind of busy tenant at one target, with an element for each
// round.
type noiseRounds struct {
	quiet []result  // the figures of the quiet keyspaces
	rates []float64 // the rate of the busy tenant
}

func (n *noiseRounds) medianRate() float64 { return latency.Quantile(n.rates, 0.5) }

// measureBesideNoise measures the quiet keyspaces beside one kind of busy tenant, and prints the
// result. In each round the busy tenant runs at all targets, in rotating order. The first target is
// compared with the others.
func measureBesideNoise(ctx context.Context, kind string, targets []noiseTarget) error {
	noise, err := prepareNoise(ctx, kind, targets)
	if err != nil {
		return err
	}

	measured := make([]noiseRounds, len(targets))
	for round := range *rounds {
		for turn := range targets {
			i := (round + turn) % len(targets)
			at := targets[i]
			r, err := at.home.measure(ctx, "noisy-"+kind+"-"+at.name, at.quiet, func(ctx context.Context) error {
				rate, err := noise(ctx, at.noisy)
				measured[i].rates = append(measured[i].rates, rate)
				return err
			})
			if err := errors.Join(err, at.noisy.awaitCPUIdle()); err != nil {
				return err
			}
			measured[i].quiet = append(measured[i].quiet, r)
		}
	}

	for i, at := range targets {
		fmt.Printf("beside a %s at %s, %.0f a second: %s\n",
			kind, at.name, measured[i].medianRate(), median(measured[i].quiet).speed())
	}
	ours := &measured[0]
	for i := 1; i < len(targets); i++ {
		fmt.Printf("%s: %.2f times the p99 beside %s, at %.2f times its rate\n", kind,
			median(ours.quiet)[p99]/median(measured[i].quiet)[p99], targets[i].name,
			ours.medianRate()/measured[i].medianRate())
	}
	return nil
}

// noiseFunc runs a busy tenant at a cluster, and returns its rate: requests per second, or MiB per
// second for an import.
type noiseFunc func(context.Context, *cluster) (perSecond float64, err error)

// prepareNoise writes the data that a kind of busy tenant needs, and returns the function that runs
// that tenant.
func prepareNoise(ctx context.Context, kind string, targets []noiseTarget) (noiseFunc, error) {
	switch kind {
	case "import":
		file := filepath.Join(targets[0].noisy.Dir, "noise.db")
		noise := func(ctx context.Context, c *cluster) (float64, error) { return c.importNoise(ctx, file) }
		// Write a snapshot with as many keys as add up to about -noisy-mib.
		return noise, saveSnapshot(ctx, file, *noisyMiB<<20/(*importValue+pairOverhead))
	case "lister":
		for _, target := range targets {
			c := target.noisy
			clients, err := c.connect(rig.Default)
			if err == nil {
				err = errors.Join(fill(ctx, clients[0], listedKeys, *valueBytes), c.awaitCPUIdle())
			}
			if err != nil {
				return nil, err
			}
		}
	case "writer":
	// A writer needs no data.
	default:
		return nil, fmt.Errorf("no load is called %q", kind)
	}
	return func(ctx context.Context, c *cluster) (float64, error) {
		return c.noiseFromSubprocess(ctx, kind, c.Endpoints()...)
	}, nil
}

// importNoise imports file as a new keyspace. etcd has no import, so there it restores one data
// directory for each node from the file.
func (c *cluster) importNoise(ctx context.Context, file string) (mibPerSecond float64, err error) {
	began := time.Now()
	name := fmt.Sprint("noise-", began.UnixMilli())
	if c.Server == rig.Flotilla {
		_, err = c.Admin(ctx, "keyspace", "import", name, file)
	} else {
		err = inParallel(c.Nodes, c.Nodes, func(i int) error {
			_, err := rig.Etcdutl.Run(
				ctx,
				"snapshot",
				"restore",
				file,
				"--data-dir",
				filepath.Join(c.Dir, fmt.Sprint(name, "-", i)),
			)
			return err
		})
	}
	return float64(*noisyMiB) / time.Since(began).Seconds(), err
}
