// Command bench measures keyspaces on three processes on loopback, with syncs on and etcd's client. It needs Linux.
//
//	go run ./bench [flags] [beside|fleet|leases|rest|noisy|guesses|create|import]...
//
// Without a name it runs all. CPU and memory are those of the three nodes together.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"flotilla/integration/etcd/rig"
)

var (
	dir        = flag.String("dir", os.TempDir(), "where the nodes keep their data")
	duration   = flag.Duration("duration", 20*time.Second, "length of one measurement")
	rounds     = flag.Int("rounds", 5, "measurements of which the median is shown")
	valueBytes = flag.Int("value", 256, "bytes of a value")
	profiles   = flag.String("profile", "", "`directory` for CPU and heap profiles of flotilla's nodes, for each measurement")
	serveFlags = flag.String("serve", "", "more `flags` for flotilla serve")
)

var scenarios = map[string]func(context.Context, *cluster) error{
	"beside": beside, "fleet": fleet, "leases": leases, "rest": rest, "noisy": noisy, "guesses": guesses, "create": create, "import": importFile,
}

func main() {
	log.SetFlags(0)
	names := []string{"beside", "fleet", "leases", "rest", "noisy", "guesses", "create", "import"}
	flag.Usage = func() {
		log.Printf("usage: bench [flags] [%s]...", strings.Join(names, "|"))
		flag.PrintDefaults()
	}
	flag.Parse()
	for _, name := range flag.Args() {
		if scenarios[name] == nil {
			log.Fatalf("%q is none of %v; flags come first", name, names)
		}
	}
	if min(*rounds, *connections, *fleetSize, *fleetKeys, *fleetRate, *leasesEach, *resting, *samples, *neighbours, *noisyClients, *noisyMiB, *importMiB, *importValue) < 1 {
		log.Fatal("counts and sizes must be positive")
	}
	if flag.NArg() > 0 {
		names = flag.Args()
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if order := os.Getenv(noiseAt); order != "" {
		if err := makeNoise(ctx, order); err != nil {
			log.Fatal(err)
		}
		return
	}
	for _, name := range names {
		fmt.Printf("\n## %s\n\n", name)
		c, err := startFlotilla(ctx)
		if err == nil {
			err = errors.Join(scenarios[name](ctx, c), c.close())
		}
		if err != nil {
			log.Fatalf("%s: %v", name, err)
		}
	}
}

func startFlotilla(ctx context.Context, flags ...string) (*cluster, error) {
	return start(ctx, rig.Options{Server: rig.Flotilla, Nodes: 3, Flags: append(strings.Fields(*serveFlags), flags...)})
}
