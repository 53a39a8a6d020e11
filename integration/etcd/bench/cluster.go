package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"

	"flotilla/integration/etcd/rig"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

// cluster is the running nodes of one benchmark scenario, with the clients that are connected to
// them. The nodes are either flotilla's or etcd's. Package rig starts and stops their processes.
type cluster struct {
	*rig.Cluster
	clients []*clientv3.Client
	// connectLoad sets these. root is a client with an administrator's rights. pool has the clients
	// that generate the load. direct has one client for each node, which talks only to that node.
	root         *clientv3.Client
	pool, direct pool
	keepFiles    bool // if set, close leaves the directory in place

	// siblings are the clusters that etcd needs for its further tenants. They end with this one.
	siblings []*cluster
	// tenantsAt has a pool for each node, with a client for each tenant. connectTenants sets it.
	tenantsAt []pool
}

// systems are the two programs that are compared, flotilla first.
var systems = [2]*rig.Program{rig.Flotilla, rig.Etcd}

// newClusterDir creates a directory for the files of one cluster.
func newClusterDir() (string, error) { return os.MkdirTemp(*dir, "flotilla-etcd-bench-") }

// startCluster starts a cluster in a new directory. The caller closes it.
func startCluster(ctx context.Context, o rig.Options) (*cluster, error) {
	home, err := newClusterDir()
	if err != nil {
		return nil, err
	}
	c, err := rig.Start(ctx, home, o)
	return &cluster{Cluster: c}, err
}

// startForTenants starts one cluster of etcd for each tenant, ten at a time, or one cluster of
// flotilla with a keyspace for each tenant. The caller closes the clusters, even after an error.
func startForTenants(ctx context.Context, o rig.Options, tenants int) ([]*cluster, error) {
	started := make([]*cluster, 1)
	if o.Server == rig.Etcd {
		started = make([]*cluster, max(1, tenants))
	}
	err := inParallel(len(started), 10, func(i int) error {
		c, err := startCluster(ctx, o)
		if err == nil {
			started[i] = c
		}
		return err
	})
	started = slices.DeleteFunc(started, func(c *cluster) bool { return c == nil })
	if err == nil && o.Server == rig.Flotilla {
		_, err = started[0].createTenants(ctx, tenants)
	}
	return started, err
}

// options returns the options for a cluster of three nodes of system, which are started with flags.
// Nodes of flotilla also get the flags from the benchmark's command line (serveFlags).
func options(system *rig.Program, flags ...string) rig.Options {
	if system == rig.Flotilla {
		flags = append(strings.Fields(*serveFlags), flags...)
	}
	return rig.Options{Server: system, Nodes: 3, Flags: flags}
}

// withCluster starts a cluster, runs f on it, and closes it.
func withCluster(ctx context.Context, o rig.Options, f func(context.Context, *cluster) error) error {
	c, err := startCluster(ctx, o)
	if err != nil {
		return err
	}
	return errors.Join(f(ctx, c), c.close())
}

// onFlotilla returns a function that runs f on a new cluster of flotilla.
func onFlotilla(f func(context.Context, *cluster) error) func(context.Context) error {
	return func(ctx context.Context) error { return withCluster(ctx, options(rig.Flotilla), f) }
}

// close stops the cluster and removes its directory. If a node has died, Close fails, and the
// directory stays so that the node's log can be read.
func (c *cluster) close() error {
	c.disconnect()
	err := c.Close()
	for _, sibling := range c.siblings {
		err = errors.Join(err, sibling.close())
	}
	if err != nil || c.keepFiles {
		return err
	}
	for _, m := range c.Members { // With Options.Disks, their data is not below c.Dir.
		err = errors.Join(err, os.RemoveAll(m.Data))
	}
	return errors.Join(err, os.RemoveAll(c.Dir))
}

// connect returns a client for each of the keyspaces. Each client has one connection. The clients
// are spread over the nodes round robin.
func (c *cluster) connect(keyspaces ...string) ([]*clientv3.Client, error) {
	return c.connectTo(c.Members, keyspaces...)
}

// connectTo is like connect, but spreads the clients over the given nodes only.
func (c *cluster) connectTo(nodes []*rig.Member, keyspaces ...string) (clients []*clientv3.Client, err error) {
	for _, name := range keyspaces {
		client, err := c.Connect("", "", name, nodes[len(c.clients)%len(nodes)].Addr)
		if err != nil {
			return nil, err
		}
		clients = append(clients, client)
		c.clients = append(c.clients, client)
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

// createTenants creates n keyspaces, 50 with each command, and returns their names.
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

// connectTenants connects each of n tenants to each of its nodes.
func (c *cluster) connectTenants(n int) error {
	homes := append([]*cluster{c}, c.siblings...)
	c.tenantsAt = make([]pool, c.Nodes)
	for tenant := range n {
		home := homes[min(tenant, len(homes)-1)]
		for node := range c.Nodes {
			clients, err := home.connectTo(home.Members[node:node+1], tenantName(tenant))
			if err != nil {
				return err
			}
			c.tenantsAt[node] = append(c.tenantsAt[node], clients...)
		}
	}
	return nil
}

func (c *cluster) fillTenant(ctx context.Context, i, keys int) error {
	client, err := c.Connect("", "", tenantName(i), c.Members[i%c.Nodes].Addr)
	if err != nil {
		return err
	}
	defer client.Close()
	return fill(ctx, client, keys, *valueBytes)
}

// inParallel calls f for 0 to n-1, with at most atOnce calls at a time. It starts no more calls
// after the first error.
func inParallel(n, atOnce int, f func(int) error) error {
	g, failed := errgroup.WithContext(context.Background())
	g.SetLimit(atOnce)
	for i := 0; i < n && failed.Err() == nil; i++ {
		g.Go(func() error { return f(i) })
	}
	return g.Wait()
}

const keyPrefix = loadPrefix + "objects/"

// key returns the name of key number i. It is the name that the workloads use when they simulate a
// single kind of resource, whose number is 000.
func key(i int) string { return fmt.Sprintf(keyPrefix+"000/%08d", i) }

// randomValue returns incompressible bytes, which are the same at every call.
func randomValue(size int) string {
	value := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value)
	return string(value)
}

// The first stampBytes of each value that fill writes repeat the end of its key, so that a reader
// can check the value.
const stampBytes = 8

// stamp returns the bytes with which key's value begins, if that value has the given size. They are
// the last stampBytes of key, cut off if the value is shorter than that.
func stamp(key string, size int) string { return key[len(key)-stampBytes:][:min(size, stampBytes)] }

// valueOf returns the value of key: padding, with its first bytes replaced by the key's stamp.
func valueOf(key, padding string) string {
	return stamp(key, len(padding)) + padding[min(len(padding), stampBytes):]
}

// fill writes the keys 0 to n-1, with values of size bytes.
func fill(ctx context.Context, kv clientv3.KV, n, size int) error {
	return fillNamed(ctx, kv, n, size, key)
}

// fillNamed writes n keys with values of size bytes. name returns the name of each key. It uses
// transactions that are as large as etcd allows, and repeats those that fail.
func fillNamed(ctx context.Context, kv clientv3.KV, n, size int, name func(int) string) error {
	padding := randomValue(size)
	// A transaction has at most 128 operations, which is etcd's limit, and about 512 KiB of values.
	batch := min(128, 1+512<<10/(size+1))
	return inParallel((n+batch-1)/batch, 8, func(b int) error {
		var ops []clientv3.Op
		for i := b * batch; i < min(n, (b+1)*batch); i++ {
			k := name(i)
			ops = append(ops, clientv3.OpPut(k, valueOf(k, padding)))
		}
		return rig.Eventually(ctx, func(ctx context.Context) error {
			_, err := kv.Txn(ctx).Then(ops...).Commit()
			return err
		})
	})
}
