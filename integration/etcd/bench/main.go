// Command bench measures the performance of keyspaces. It runs a cluster of three processes on this
// machine, which sync their disks as in production. Package workload sends the load, over
// connections of etcd's client. The command needs Linux.
//
//	go run ./bench [flags] [SCENARIO]...
//
// A scenario is one kind of measurement, and docs/reference/performance.md describes each. If none
// is named, bench runs all except those in onlyByName. The figures for CPU and memory are the sums
// over all nodes.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"flotilla/integration/etcd/rig/slowdisk"
)

var (
	dir        = flag.String("dir", os.TempDir(), "where the nodes keep their data")
	duration   = flag.Duration("duration", 20*time.Second, "length of one measurement; a round of the table ends sooner, when its requests are done")
	rounds     = flag.Int("rounds", 5, "measurements of which the median is shown")
	valueBytes = flag.Int("value", 256, "bytes of a value")
	profiles   = flag.String("profile", "", "`directory` for CPU and heap profiles of flotilla's nodes, for each measurement")
	serveFlags = flag.String("serve", "", "more `flags` for flotilla serve")
)

// scenario is one kind of measurement. It starts and ends its own clusters.
type scenario struct {
	name string
	run  func(context.Context) error
}

// scenarios lists all scenarios, in the order in which they run by default. onFlotilla wraps a
// function that needs a running flotilla cluster.
var scenarios = []scenario{
	{"table", table},
	{disksName, disks},
	{widthName, width},
	{"fleet", onFlotilla(fleet)},
	{"leases", onFlotilla(leases)},
	{"fleets", fleets},
	{"sizing", sizing},
	{"noisy", onFlotilla(noisy)},
	{besideName, beside},
	{"guesses", onFlotilla(guesses)},
	{"create", onFlotilla(create)},
	{"import", onFlotilla(importFile)},
	{"history", onFlotilla(history)},
	{"disk", disk},
	{"loss", loss},
	{"cuts", cuts},
	{hungName, hung},
	{regionsName, regions},
	{largeName, large},
	{"growth", growth},
	{"replace", onFlotilla(replacement)},
	{"print", printTables},
	{"chart", chart},
}

// onlyByName lists the scenarios that run only if the command line names them. They need root, much
// time or disk space, another program, or the results of other runs.
var onlyByName = []string{
	disksName, widthName, "fleets", "sizing", besideName, "loss", "cuts", hungName, regionsName, largeName, "growth",
	"replace", "print", "chart",
}

func main() {
	log.SetFlags(0)
	slowdisk.Main()
	chosen := parseArguments()
	// The scenarios "noisy", "beside" and "guesses" need a client that keeps the cluster busy. For
	// that they start this program again, with the environment variable noiseVariable set. Such a
	// process only runs makeNoise.
	noise := os.Getenv(noiseVariable)
	// Likewise, the scenario "cuts" starts a process for each cell of its table.
	cutCell := os.Getenv(cutCellVariable)
	// Such a cell, the scenarios "loss" and "regions" and the flag -cloud need a network of their
	// own. isolate starts this program again in new namespaces, and returns only in that process.
	needsNetwork := *cloud || slices.Contains(flag.Args(), "loss") || slices.Contains(flag.Args(), regionsName)
	if noise == "" && (needsNetwork || cutCell != "") {
		if err := isolate(); err != nil {
			log.Fatal("loss, cuts, regions and -cloud: ", err)
		}
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if noise != "" {
		if err := makeNoise(ctx, noise); err != nil {
			log.Fatal(err)
		}
		return
	}

	if cutCell != "" {
		if err := measureCutCell(ctx, cutCell); err != nil {
			log.Fatal(err)
		}
		return
	}

	for _, s := range chosen {
		fmt.Printf("\n## %s\n\n", s.name)
		if err := s.run(ctx); err != nil {
			log.Fatalf("%s: %v", s.name, err)
		}
	}
}

// parseArguments parses and checks the command line, and returns the scenarios to run. Most flags
// are declared beside the scenarios that use them.
func parseArguments() (chosen []scenario) {
	var names []string
	for _, s := range scenarios {
		names = append(names, s.name)
	}

	flag.Usage = func() {
		log.Printf("usage: bench [flags] [%s]...", strings.Join(names, "|"))
		flag.PrintDefaults()
	}
	flag.Parse()
	for _, name := range flag.Args() {
		i := slices.Index(names, name)
		if i < 0 {
			log.Fatalf("%q is none of %v; flags come first", name, names)
		}
		chosen = append(chosen, scenarios[i])
	}
	// These flags must all be positive, so it is enough to check the smallest count and the
	// shortest time. The test of -scale is written so that it also rejects NaN.
	leastCount := min(
		*rounds, *cutsAtOnce, *connections, *timedRequests, *neighbours, *longListKeys, *saturateKeys, *leasesEach,
		*fleetSize, *fleetKeys, *fleetRate, *sizingTenants,
		*noisyClients, *noisyMiB, *importMiB, *importValue,
		*diskMiB, *fillValue, *fillClients, *replaceMiB, *replaceRate,
		*largeMiB, *largeObjects, *largeWriters, *memoryMiB,
	)
	leastTime := min(*sizingFor, *sizingEvery, *duration, *quietFor, *window, *resumeWarmUp, *largeFor, *largeStep)
	if leastCount < 1 || leastTime <= 0 || !(*scale > 0) || *saturateFor < 0 {
		log.Fatal("counts, sizes and times must be positive")
	}

	// The flag would also change the other scenarios of the run, so it is not implied.
	if !*cloud && slices.Contains(flag.Args(), disksName) {
		log.Fatal("disks needs -cloud")
	}
	if slices.Contains(flag.Args(), "chart") && (*jsonFile == "" || *svgFile+*fleetSVG == "") {
		log.Fatal("chart needs -json, and -svg or -fleet-svg")
	}
	if *keepDir != "" && (*withTLS || *withAuth || *cloud || slices.Contains(flag.Args(), "loss")) {
		log.Fatal("-keep works only without -tls, -auth, -cloud and loss")
	}
	if (*withTLS || *withAuth || *cloud) && slices.Contains(flag.Args(), widthName) {
		log.Fatal("width works only without -tls, -auth and -cloud")
	}
	if *withAuth && slices.Contains(flag.Args(), regionsName) {
		log.Fatal("regions works only without -auth")
	}
	if *withAuth && slices.Contains(flag.Args(), "cuts") {
		log.Fatal("cuts works only without -auth")
	}
	if (*withAuth || *cloud) && slices.Contains(flag.Args(), hungName) {
		log.Fatal("hung works only without -auth and -cloud")
	}
	if *withAuth && slices.Contains(flag.Args(), besideName) {
		log.Fatal("beside works only without -auth")
	}
	if (*withAuth || *cloud) && slices.Contains(flag.Args(), largeName) {
		log.Fatal("large works only without -auth and -cloud")
	}
	if len(chosen) == 0 {
		return slices.DeleteFunc(scenarios, func(s scenario) bool {
			return slices.Contains(onlyByName, s.name)
		})
	}
	return chosen
}
