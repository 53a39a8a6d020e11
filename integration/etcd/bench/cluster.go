package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"flotilla/integration/etcd/rig"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

// cluster is the nodes of one scenario, and their clients.
type cluster struct {
	*rig.Cluster
	clients []*clientv3.Client
	root    *clientv3.Client // the one of them that compacts in the scenario beside
	pool    pool             // those that make its load
}

func start(ctx context.Context, o rig.Options) (*cluster, error) {
	home, err := os.MkdirTemp(*dir, "flotilla-etcd-bench-")
	if err != nil {
		return nil, err
	}
	c, err := rig.Start(ctx, home, o)
	return &cluster{Cluster: c}, err
}

// options describes three nodes of a system, with its defaults.
func options(system *rig.Program, flags ...string) rig.Options {
	if system == rig.Flotilla {
		flags = append(strings.Fields(*serveFlags), flags...)
	}
	return rig.Options{Server: system, Nodes: 3, Flags: flags}
}

// with runs f on a new cluster.
func with(ctx context.Context, o rig.Options, f func(context.Context, *cluster) error) error {
	c, err := start(ctx, o)
	if err != nil {
		return err
	}
	return errors.Join(f(ctx, c), c.close())
}

func onFlotilla(f func(context.Context, *cluster) error) func(context.Context) error {
	return func(ctx context.Context) error { return with(ctx, options(rig.Flotilla), f) }
}

// close ends the cluster. If a node has died, the directory stays for its log.
func (c *cluster) close() error {
	c.disconnect()
	if err := c.Close(); err != nil {
		return err
	}
	return os.RemoveAll(c.Dir)
}

// connect returns a client for each of the keyspaces. Each has one connection, to the nodes in turn.
func (c *cluster) connect(keyspaces ...string) ([]*clientv3.Client, error) {
	return c.connectTo(c.Members, keyspaces...)
}

func (c *cluster) connectTo(nodes []*rig.Member, keyspaces ...string) (clients []*clientv3.Client, err error) {
	for _, name := range keyspaces {
		client, err := c.Connect("", "", name, nodes[len(c.clients)%len(nodes)].Addr)
		if err != nil {
			return nil, err
		}
		clients, c.clients = append(clients, client), append(c.clients, client)
	}
	return clients, nil
}

func (c *cluster) disconnect() {
	for _, client := range c.clients {
		_ = client.Close()
	}
	c.clients = nil
}

func tenantName(i int) string { return fmt.Sprint("tenant-", i) }

func (c *cluster) createTenants(ctx context.Context, n int) (names []string, err error) {
	for i := range n {
		names = append(names, tenantName(i))
	}
	batches := slices.Collect(slices.Chunk(names, 50))
	return names, inParallel(len(batches), 8, func(i int) error {
		_, err := c.Admin(ctx, append([]string{"keyspace", "create"}, batches[i]...)...)
		return err
	})
}

func (c *cluster) fillTenant(ctx context.Context, i, keys int) error {
	client, err := c.Connect("", "", tenantName(i), c.Members[i%c.Nodes].Addr)
	if err != nil {
		return err
	}
	defer client.Close()
	return fill(ctx, client, keys, *valueBytes)
}

// inParallel calls f for 0 to n-1, up to the first error.
func inParallel(n, atOnce int, f func(int) error) error {
	g, failed := errgroup.WithContext(context.Background())
	g.SetLimit(atOnce)
	for i := 0; i < n && failed.Err() == nil; i++ {
		g.Go(func() error { return f(i) })
	}
	return g.Wait()
}

const keyPrefix = loadPrefix + "objects/"

// key is the name that a workload with a single resource gives to its key i.
func key(i int) string { return fmt.Sprintf(keyPrefix+"000/%08d", i) }

func randomValue(size int) string {
	value := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value)
	return string(value)
}

// fill writes the keys 0 to n-1.
func fill(ctx context.Context, kv clientv3.KV, n, size int) error {
	value, batch := randomValue(size), min(100, 1+512<<10/(size+1))
	for first := 0; first < n; first += batch {
		var ops []clientv3.Op
		for i := first; i < min(n, first+batch); i++ {
			ops = append(ops, clientv3.OpPut(key(i), value))
		}
		if err := rig.Eventually(ctx, func(ctx context.Context) error {
			_, err := kv.Txn(ctx).Then(ops...).Commit()
			return err
		}); err != nil {
			return err
		}
	}
	return nil
}

// profile starts the profiles that -profile asks for, unless name is empty.
func (c *cluster) profile(name string) (wait func() error) {
	var g errgroup.Group
	if *profiles == "" || name == "" || c.Server != rig.Flotilla {
		return g.Wait
	}
	for _, m := range c.Members {
		g.Go(func() error {
			file := filepath.Join(*profiles, strings.ReplaceAll(name, "/", "-")+".node"+strconv.Itoa(m.ID))
			return errors.Join(os.MkdirAll(*profiles, 0o755),
				download(m, fmt.Sprintf("profile?seconds=%.0f", max(1, duration.Seconds())), file+".cpu"),
				download(m, "heap", file+".heap"))
		})
	}
	return g.Wait
}

func download(m *rig.Member, path, file string) error {
	body, err := m.Get(context.Background(), "/debug/pprof/"+path)
	if err != nil {
		return err
	}
	return os.WriteFile(file, body, 0o644)
}
