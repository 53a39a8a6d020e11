package load

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"flotilla/client"
	"flotilla/internal/testutil/history"
	"flotilla/raft/wire"
)

// A steady writer is a client of the chaos test that writes to one Raft group at a fixed rate, and
// reads the keys back (see steady). It reaches its group through the interface store, whose methods
// put a key, get a key, or get all keys at a given node. This file has the two implementations:
// keyspaceStore for a keyspace, through etcd's API, and groupStore for a group of the key-value
// store kv, through flotilla's own protocol.
//
// These constants name the keyspaces of the steady writers. The workload Leases also uses the
// first, and the workload Locks the second.
const (
	firstKeyspace  = "steady-1"
	secondKeyspace = "steady-2"
)

// steadyPrefix returns the prefix of all keys of the steady writers.
func (l *Load) steadyPrefix() string { return l.uniqueName("steady") + "/" }

// startSteady starts a steady writer in each of the two keyspaces. If the cluster under test is a
// real etcd, which has only one keyspace, it starts one writer.
func (l *Load) startSteady(ctx context.Context) error {
	names := []string{firstKeyspace, secondKeyspace}
	if l.cfg.Etcd {
		names = names[:1]
	}
	for _, name := range names {
		k, err := l.compactedKeyspace(ctx, name)
		if err != nil {
			return err
		}
		l.newSteady(Steady, k.name, keyspaceStore{k}).start()
	}
	return nil
}

// keyspaceStore implements store for a keyspace.
type keyspaceStore struct{ *keyspace }

func (k keyspaceStore) key(i int) string { return k.load.steadyPrefix() + strconv.Itoa(i) }

func (k keyspaceStore) put(ctx context.Context, n Node, key, value string) (int64, error) {
	conn, err := k.connTo(ctx, n)
	if err != nil {
		return 0, err
	}
	put, err := kvOf(conn).Put(ctx, key, value)
	if err != nil {
		return 0, err
	}
	return put.Header.Revision, nil
}

func (k keyspaceStore) get(ctx context.Context, n Node, key string) (history.Item, error) {
	found, err := k.items(ctx, n, key)
	return found[key], err
}

func (k keyspaceStore) all(ctx context.Context, n Node) (map[string]history.Item, error) {
	return k.items(ctx, n, k.load.steadyPrefix(), clientv3.WithPrefix())
}

// items reads key, or the range that options select, at node n. It reads as the user root.
func (k *keyspace) items(
	ctx context.Context,
	n Node,
	key string,
	options ...clientv3.OpOption,
) (map[string]history.Item, error) {
	ctx, conn, err := k.rootConnTo(ctx, n)
	if err != nil {
		return nil, err
	}
	return itemsOn(ctx, conn, key, options...)
}

func itemsOn(
	ctx context.Context,
	conn *grpc.ClientConn,
	key string,
	options ...clientv3.OpOption,
) (map[string]history.Item, error) {
	got, err := kvOf(conn).Get(ctx, key, options...)
	if err != nil {
		return nil, err
	}
	found := map[string]history.Item{}
	for _, kv := range got.Kvs {
		found[string(kv.Key)] = history.Item{Value: string(kv.Value), Revision: kv.ModRevision}
	}
	return found, nil
}

// discoveryKeys is the number of keys that startSteadyKV puts in order to find the groups of kv,
// and some shards of each. That many are enough for a dozen groups.
const discoveryKeys = 96

// startSteadyKV starts a steady writer for each group of kv. kv hashes each key to a shard, and
// each shard belongs to one group. startSteadyKV puts some keys, and notes from each answer which
// group has that key's shard. l.native is a client that may ask any node.
func (l *Load) startSteadyKV(ctx context.Context) error {
	groups := map[wire.GroupID]*groupStore{}
	for i := range discoveryKeys {
		key := fmt.Appendf(nil, "scout/%d", i)
		put, err := l.native.Put(ctx, key, nil)
		if err != nil {
			return err
		}
		if groups[put.Group] == nil {
			groups[put.Group] = &groupStore{load: l, prefix: fmt.Sprintf("%s%d/", l.steadyPrefix(), put.Group)}
		}
		groups[put.Group].shards[wire.ShardOf(key)] = true
	}
	for id, g := range groups {
		l.newSteady(SteadyKV, fmt.Sprintf("group %d", id), g).start()
	}
	return nil
}

// groupStore implements store for one group of kv. To ask a given node, it uses load.pinned, which
// has a client for each node that reaches only that node.
type groupStore struct {
	load   *Load
	prefix string
	shards [wire.Shards]bool // the shards that are known to belong to the group
}

// key returns the name of the i-th key. It tries the suffixes 0, 1, 2 and so on, until the name
// hashes to a shard of this group.
func (g *groupStore) key(i int) string {
	for suffix := 0; ; suffix++ {
		if key := fmt.Appendf(nil, "%s%d-%d", g.prefix, i, suffix); g.shards[wire.ShardOf(key)] {
			return string(key)
		}
	}
}

func (g *groupStore) put(ctx context.Context, n Node, key, value string) (int64, error) {
	c, err := g.load.pinned.to(ctx, n)
	if err != nil {
		return 0, err
	}
	put, err := c.Put(ctx, []byte(key), []byte(value))
	return int64(put.Revision), err
}

func (g *groupStore) get(ctx context.Context, n Node, key string) (history.Item, error) {
	c, err := g.load.pinned.to(ctx, n)
	if err != nil {
		return history.Item{}, err
	}
	return getItem(ctx, c, key)
}

// getItem reads a key of kv. For a missing key it returns the zero Item and no error.
func getItem(ctx context.Context, c *client.Client, key string) (history.Item, error) {
	item, err := c.Get(ctx, []byte(key))
	if errors.Is(err, client.ErrNotFound) {
		return history.Item{}, nil
	}
	return history.Item{Value: string(item.Value), Revision: int64(item.Revision)}, err
}

func (g *groupStore) all(ctx context.Context, n Node) (map[string]history.Item, error) {
	c, err := g.load.pinned.to(ctx, n)
	if err != nil {
		return nil, err
	}
	found := map[string]history.Item{}
	for item, err := range c.Scan(ctx, []byte(g.prefix), client.ScanOptions{}) {
		if err != nil {
			return nil, err
		}
		found[string(item.Key)] = history.Item{Value: string(item.Value), Revision: int64(item.Revision)}
	}
	return found, nil
}
