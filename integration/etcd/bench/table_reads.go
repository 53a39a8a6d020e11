package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// smallKeys returns the number of keys in smallData.
func smallKeys() int { return scaledDown(10_000) }

// smallData is the data that most of the loads in this file read.
var smallData = dataset{
	fill: func(ctx context.Context, c *cluster) error {
		return fill(ctx, c.pool[0], smallKeys(), *valueBytes)
	},
}

// readLoads returns the rows about reads in the table that compares flotilla with etcd (see
// tableLoad). For example, ranges(100, 15_000, 1) means that 100 clients make 15,000 reads of 1 key
// each, before the flag -scale is applied.
//
// Consecutive loads with the same data share their clusters, so the loads with small answers are
// listed together.
func readLoads() []tableLoad {
	// small is for the loads with small answers, and long for those that go through all keys. The
	// data is the same, but the pointers differ, so the second set of loads gets new clusters.
	small, long := new(smallData), new(smallData)
	return []tableLoad{
		{
			name:    "get-leader",
			title:   "get at the leader, 1 client",
			data:    small,
			prepare: loneGets(theLeader),
		},
		{
			name:    "get-follower",
			title:   "get at a follower, 1 client",
			data:    small,
			prepare: loneGets(aFollower),
		},
		{
			name:    "get-serializable",
			title:   "serializable get, 100 clients",
			data:    small,
			prepare: ranges(100, 15_000, 1, clientv3.WithSerializable()),
		},
		{name: "get-100", title: "get, 100 clients", data: small, prepare: ranges(100, 12_000, 1)},
		{
			name:    "range-100",
			title:   "range of 100 keys, 10 clients",
			data:    small,
			prepare: ranges(10, 2000, 100),
		},
		{
			name:    "count",
			title:   "count of 10,000 keys, 2 clients",
			data:    long,
			prepare: wholeRanges(400, checkCount, clientv3.WithCountOnly()),
		},
		{
			name:    "keys-only",
			title:   "10,000 keys without values, 2 clients",
			data:    long,
			prepare: wholeRanges(50, checkKeysOnly, clientv3.WithKeysOnly()),
		},
		{
			name: "sorted", title: "the last 100 of 10,000 keys, 2 clients", data: long,
			prepare: wholeRanges(
				50,
				checkSorted,
				clientv3.WithSort(clientv3.SortByKey, clientv3.SortDescend),
				clientv3.WithLimit(100),
			),
		},
		{
			name:    "range-10000",
			title:   "range of 10,000 keys, 2 clients",
			data:    long,
			prepare: ranges(2, 40, 10_000),
		},
		{name: "get-1m", title: "get of 1 MB, 2 clients", prepare: largeGets},
		{name: "snapshot", title: "snapshot of 40 MB", prepare: snapshots},
	}
}

// list reads the n keys from number first on, and checks that they are as fill has written them.
func list(ctx context.Context, kv clientv3.KV, first, n int, opts ...clientv3.OpOption) error {
	if n > 1 {
		opts = append([]clientv3.OpOption{clientv3.WithRange(key(first + n))}, opts...)
	}
	r, err := kv.Get(ctx, key(first), opts...)
	if err != nil {
		return err
	}
	return checkPairs(r.Kvs, first, n, *valueBytes)
}

// checkPairs returns nil if kvs are exactly the n keys from number first on, with the values that
// fill has written. Such a value has the given size, and begins with a stamp, which is the end of
// its key.
func checkPairs(kvs []*mvccpb.KeyValue, first, n, size int) error {
	if len(kvs) != n {
		return fmt.Errorf("%d keys from %s in place of %d", len(kvs), key(first), n)
	}
	for i, kv := range kvs {
		want := key(first + i)
		if string(kv.Key) != want ||
			len(kv.Value) != size ||
			string(kv.Value[:min(size, stampBytes)]) != stamp(want, size) {
			return fmt.Errorf("%s with %d bytes %.8q in place of %s", kv.Key, len(kv.Value), kv.Value, want)
		}
	}
	return nil
}

// loneGets returns a load in which one client gets random keys from the member that has the role r,
// which is leader or follower.
func loneGets(r role) preparer {
	return withoutSetup(func(ctx context.Context, m *meter) error {
		return m.withClientOf(ctx, r, func(client *clientv3.Client) error {
			return m.repeat(1, scaled(1200), func(int, int) error {
				return list(ctx, client, rand.N(smallKeys()), 1)
			})
		})
	})
}

// ranges returns a load in which the clients together make n reads. Each read covers span keys, and
// begins at a random key.
func ranges(clients, n, span int, opts ...clientv3.OpOption) preparer {
	return withoutSetup(func(ctx context.Context, m *meter) error {
		span := scaledDown(span)
		return m.repeat(clients, scaled(n), func(client, _ int) error {
			return list(ctx, m.pool.of(client), rand.N(smallKeys()-span+1), span, opts...)
		})
	})
}

// wholeRanges returns a load in which two clients make n reads of all keys, and check each answer.
func wholeRanges(n int, check func(*clientv3.GetResponse) error, opts ...clientv3.OpOption) preparer {
	opts = append(opts, clientv3.WithPrefix())
	return withoutSetup(func(ctx context.Context, m *meter) error {
		return m.repeat(2, scaled(n), func(client, _ int) error {
			r, err := m.pool.of(client).Get(ctx, keyPrefix, opts...)
			if err != nil {
				return err
			}
			return check(r)
		})
	})
}

func checkCount(r *clientv3.GetResponse) error {
	if r.Count != int64(smallKeys()) {
		return fmt.Errorf("a count of %d in place of %d", r.Count, smallKeys())
	}
	return nil
}

func checkKeysOnly(r *clientv3.GetResponse) error { return checkPairs(r.Kvs, 0, smallKeys(), 0) }

// checkSorted checks that r has the last 100 keys, in descending order.
func checkSorted(r *clientv3.GetResponse) error {
	n := min(100, smallKeys())
	slices.Reverse(r.Kvs)
	return checkPairs(r.Kvs, smallKeys()-n, n, *valueBytes)
}

// largeGets writes a few values of 1 MB, and returns a round that reads them.
func largeGets(ctx context.Context, c *cluster) (round, error) {
	const size = 1e6
	keys := scaledDown(16)
	return func(ctx context.Context, m *meter) error {
		return m.repeat(2, scaled(300), func(client, i int) error {
			r, err := m.pool.of(client).Get(ctx, key(i%keys))
			if err != nil {
				return err
			}
			return checkPairs(r.Kvs, i%keys, 1, size)
		})
	}, fill(ctx, c.pool[0], keys, size)
}

// snapshots prepares a load that downloads a snapshot. Each round writes a key first, so that no
// earlier snapshot can be reused. It checks the hash at the end of the file.
func snapshots(ctx context.Context, c *cluster) (round, error) {
	const size = 1000
	keys := scaledDown(40_000)
	return func(ctx context.Context, m *meter) error {
		file := bytes.NewBuffer(make([]byte, 0, 2*keys*size))
		err := errors.Join(fill(ctx, m.root, 1, size), m.once(1, func() error {
			r, err := m.root.SnapshotWithVersion(ctx)
			if err != nil {
				return err
			}
			_, err = io.Copy(file, r.Snapshot)
			return errors.Join(err, r.Snapshot.Close())
		}))
		if err != nil {
			return err
		}

		// Next consumes all but the hash at the end, which stays in the buffer.
		sum := sha256.Sum256(file.Next(max(0, file.Len()-sha256.Size)))
		if !bytes.Equal(sum[:], file.Bytes()) {
			return errors.New("the snapshot does not end with its hash")
		}
		return nil
	}, fill(ctx, c.pool[0], keys, size)
}
