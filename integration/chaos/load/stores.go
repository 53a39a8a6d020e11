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

// The keyspaces of the steady writers, which write at a fixed rate (see steady). The workload
// Leases also uses the first, and Locks the second.
const (
	firstKeyspace  = "steady-1"
	secondKeyspace = "steady-2"
)

// steadyPrefix returns the prefix of all keys of the steady writers.
func (l *Load) steadyPrefix() string { return l.uniqueName("steady") + "/" }

// startSteady starts a steady writer in each of the two keyspaces, or in etcd's only one.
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

// keyspaceStore implements store, a steady writer's view of a group, for a keyspace.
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

// items reads keys at n, with all rights.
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

// discoveryKeys is how many keys are put to learn the groups of kv and some shards of each. That is
// enough for a dozen groups.
const discoveryKeys = 96

// startSteadyKV starts a steady writer for each group of kv. It finds the groups by putting some
// keys and noting which group answers.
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

// groupStore implements store for one group of kv.
type groupStore struct {
	load   *Load
	prefix string
	shards [wire.Shards]bool // the shards that are known to belong to the group
}

// key returns the name of the i-th key. A hash of a key decides its shard, and so its group. So key
// tries suffixes until the name falls into a shard of this group.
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

// getItem reads a key of kv. A missing key is an answer, not an error.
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
