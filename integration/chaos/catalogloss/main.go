// Command catalogloss shows with real processes that tenants outlive the loss of group 0. Start it
// with scripts/catalog-loss.sh.
//
// It kills three voters of group 0 for good, restarts each survivor and then all, recovers group 0
// and all keyspaces with one command, and lets the dead nodes return. Throughout, a client of each
// keyspace writes, reads, watches and holds a lease, and the bucket is compared with what was
// acknowledged. A bound that is missed fails the run but does not end it, so one run gives all
// figures.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/disk"
	"flotilla/integration/etcd/rig"
	"flotilla/integration/etcd/rig/network"
)

type options struct {
	nodes, keyspaces             int
	length, pace, lag, gap, wait time.Duration
	out                          string
}

func main() {
	var o options
	flag.IntVar(&o.nodes, "nodes", 7, "nodes of the cluster, 6 to 9")
	flag.IntVar(&o.keyspaces, "keyspaces", 200, "keyspaces, each with one client")
	flag.DurationVar(&o.length, "time", 15*time.Minute, "how long group 0 is without a majority, at least")
	flag.DurationVar(&o.pace, "pace", 4*time.Second, "time between two writes of a client, 10s at most")
	flag.DurationVar(&o.lag, "lag", 10*time.Second, "how far the backup of a keyspace with a majority may be behind")
	flag.DurationVar(&o.gap, "gap", 30*time.Second, "how long such a keyspace may fail its client, or a running node be unready")
	flag.DurationVar(&o.wait, "wait", 3*time.Minute, "how long a start, a command or a repair may take")
	flag.StringVar(&o.out, "out", os.TempDir(), "where the run makes its folder, which it keeps if it fails")
	flag.Parse()
	if flag.NArg() > 0 ||
		o.nodes < 6 ||
		o.nodes > 9 ||
		o.keyspaces < 1 ||
		o.pace > 10*time.Second ||
		min(o.length, o.pace, o.lag, o.gap, o.wait) <= 0 {
		flag.Usage()
		os.Exit(2)
	}

	if err := run(o, network.Isolate()); err != nil {
		fmt.Println("FAILED:", err)
		os.Exit(1)
	}
	fmt.Println("PASSED")
}

func run(o options, isolation network.Isolation) (err error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	program, err := rig.Flotilla.Path()
	if err != nil {
		return err
	}

	o.out, err = filepath.Abs(o.out)
	if err != nil {
		return err
	}

	dir, err := os.MkdirTemp(o.out, "catalog-loss-")
	if err != nil {
		return err
	}

	fmt.Println("the run's folder is", dir)
	fabric, err := network.New(isolation, 0)
	if err != nil {
		return err
	}
	defer fabric.Close()

	s := &scenario{options: o, bucket: filepath.Join(dir, "bucket")}
	s.cluster, err = cluster.New(ctx, cluster.Config{
		Dir:            dir,
		LogDir:         filepath.Join(dir, "logs"),
		Program:        cluster.Program{Path: program},
		InitialProgram: cluster.Program{Path: program},
		Nodes:          o.nodes,
		Replication:    3,
		Network:        fabric,
		Disk:           disk.Plain,
		Defaults:       true,
		Exited:         s.exited,
	})
	if err != nil {
		return err
	}

	err = s.runPhases(ctx)
	stop()
	s.background.Wait()
	for _, t := range s.tenants {
		_ = t.client.Close() // nothing is under way
	}

	s.stats.print(os.Stdout)
	err = errors.Join(err, s.stats.result(o), s.cluster.Close())
	if err != nil {
		return err
	}
	return os.RemoveAll(dir)
}
