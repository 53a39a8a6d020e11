// Command census counts the requests that a real kube-apiserver sends to its etcd. The workloads in
// internal/operator/workload/kubernetes.go are modelled on its results.
//
//	scripts/kubernetes.sh census [-busy] [-window 5m]
//
// It starts one etcd, a proxy in front of it that counts requests, and an API server with its
// default timers. The proxy has three addresses, so that the API server behaves as it would with an
// etcd of three members.
//
// It then runs jobs, which send to the API server what other parts of Kubernetes would send. By
// default those are only health probes. With -busy, they also imitate the kubelets and controllers
// of a cluster. After a warm-up, it counts for the time -window, and prints the result.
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
	"flotilla/integration/internal/testbed"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"
)

var (
	busy   = flag.Bool("busy", false, "act as the kubelets and controllers of a cluster; otherwise only probe the API server's health")
	window = flag.Duration("window", 5*time.Minute, "length of the count; an API server compacts every five minutes")
)

// warmUp is the time before the count begins. It keeps the requests of the API server's start out
// of the count. The API server's first compaction comes ten minutes after its start, and so falls
// into the default window, from minute 6 to minute 11.
const warmUp = 6 * time.Minute

func main() {
	flag.Parse()
	if flag.NArg() > 0 || *window <= 0 {
		log.Fatal("census takes only flags, and -window must be positive")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	dir, err := os.MkdirTemp("", "flotilla-census-")
	if err != nil {
		log.Fatal(err)
	}
	if err := run(ctx, dir); err != nil {
		log.Fatalf("%v; the logs are in %s", err, dir)
	}
	_ = os.RemoveAll(dir)
}

func run(ctx context.Context, dir string) error {
	etcd, err := rig.Start(ctx, dir, rig.Options{Server: rig.Etcd, Nodes: 1})
	if err != nil {
		return err
	}
	defer etcd.Close()

	conn, err := rig.Dial(rig.Default, etcd.Members[0].Addr)
	if err != nil {
		return err
	}
	defer conn.Close()

	p := newProxy(conn)
	defer p.server.Stop()
	urls, err := p.listen(3)
	if err != nil {
		return err
	}

	// The API server's default endpoint reconciler renews a lease in etcd, so it belongs in the
	// count. But it refuses to advertise a loopback address. The address given here is reserved for
	// documentation (RFC 5737). It is only stored, and never dialled.
	server, err := rig.StartAPIServer(ctx, dir, "--etcd-servers="+strings.Join(urls, ","),
		"--endpoint-reconciler-type=lease", "--advertise-address=192.0.2.1")
	if err != nil {
		return err
	}
	defer server.Close()

	jobs := probes
	if *busy {
		if err := populate(ctx, server); err != nil {
			return err
		}
		jobs = append(jobs, clusterJobs...)
	}
	if err := printStored(ctx, pb.NewKVClient(conn)); err != nil {
		return err
	}
	return count(ctx, server, p, jobs)
}

// count runs the jobs, and prints the requests that pass the proxy during -window.
func count(ctx context.Context, server *rig.APIServer, p *proxy, jobs []job) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, j := range jobs {
		g.Go(func() error { return j.repeat(ctx, server) })
	}

	// This error means success. Returning it cancels the group, which ends the jobs.
	counted := errors.New("counted")
	g.Go(func() error {
		testbed.Sleep(ctx, warmUp)
		p.forgetRequests()
		if !testbed.Sleep(ctx, *window) {
			return ctx.Err()
		}
		p.print(*window)
		return counted
	})
	if err := g.Wait(); !errors.Is(err, counted) {
		return err
	}
	return nil
}

// printStored prints how many keys etcd has, and the average size of their values. A range from
// "\x00" to "\x00" means all keys.
func printStored(ctx context.Context, kv pb.KVClient) error {
	all, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	if err != nil {
		return err
	}
	bytes := 0
	for _, kv := range all.Kvs {
		bytes += len(kv.Value)
	}
	fmt.Printf("%d keys with values of %d bytes on average\n", len(all.Kvs), bytes/max(1, len(all.Kvs)))
	return nil
}
