package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// This file has the loads of the scenario "width" that read and write keys.

func rangeOptionLoads() []tableLoad {
	all := clientv3.WithPrefix()
	byValue := clientv3.WithSort(clientv3.SortByValue, clientv3.SortAscend)
	return []tableLoad{
		repeated("min-mod", "20,000 keys filtered by revision", 1, 12, getting(keyPrefix, all, clientv3.WithMinModRev(1<<60))),
		repeated("sort-value", "20,000 keys sorted by value", 1, 12, getting(keyPrefix, all, byValue, clientv3.WithLimit(10))),
		repeated("first-create", "the oldest of 20,000 keys", 1, 12, getting(keyPrefix, clientv3.WithFirstCreate()...)),
		repeated("last-key", "the last of 20,000 keys", 1, 12, getting(keyPrefix, clientv3.WithLastKey()...)),
		repeated("limit-1", "the first of 20,000 keys", 2, 200, getting(keyPrefix, all, clientv3.WithLimit(1))),
		repeated("get-missing", "get of a missing key", 16, 3000, getting("missing")),
	}
}

func changeLoads() []tableLoad {
	value, step := randomValue(*valueBytes), widthKeys()/200
	exist := listOf(128, func(i int) clientv3.Cmp { return clientv3.Compare(clientv3.Version(key(i*step)), ">", 0) })
	allExist := []clientv3.Cmp{clientv3.Compare(clientv3.Version(keyPrefix), ">", 0).WithPrefix()}
	gets := listOf(128, func(i int) clientv3.Op { return clientv3.OpGet(key(i * step)) })
	puts := listOf(128, func(i int) clientv3.Op { return clientv3.OpPut(key(i*step), value) })
	nested := listOf(8, func(i int) clientv3.Op { return clientv3.OpTxn(exist[:2], puts[i*8:][:8], nil) })
	put, thousand := clientv3.OpPut("other", ""), clientv3.OpGet(key(0), clientv3.WithRange(key(1000)))
	return []tableLoad{
		repeated("txn-gets", "transaction of 128 gets", 4, 300, committing(nil, gets...)),
		repeated("txn-compares", "transaction of 128 compares and 128 puts", 4, 150, committing(exist, puts...)),
		repeated("txn-nested", "8 nested transactions of 8 puts", 4, 200, committing(nil, nested...)),
		repeated("txn-compare-range", "transaction that compares 20,000 keys", 1, 12, committing(allExist, put)),
		repeated("txn-put-range", "transaction of a put and a range of 1,000", 2, 60, committing(nil, put, thousand)),
		repeated("put-prev-kv", "put with `prev_kv`", 32, 3000, func(ctx context.Context, c *clientv3.Client, _ int) error {
			return errorOf(c.Put(ctx, key(rand.N(widthKeys())), value, clientv3.WithPrevKV()))
		}),
		repeated("put-delete", "put and delete", 32, 1500, func(ctx context.Context, c *clientv3.Client, number int) error {
			k := fmt.Sprint("deleted/", number)
			return errors.Join(errorOf(c.Put(ctx, k, value)), errorOf(c.Delete(ctx, k, clientv3.WithPrevKV())))
		}),
		repeated("delete-range", "1,000 keys put, and deleted with `prev_kv`", 1, 12,
			func(ctx context.Context, c *clientv3.Client, _ int) error {
				return fillAndDelete(ctx, c, "range/", 1000, clientv3.WithPrevKV())
			}),
		repeatedAfter("range-deleted", "range over 20,000 deleted keys", 2, 100,
			func(ctx context.Context, c *cluster) (operation, error) {
				first := getting("gone/", clientv3.WithPrefix(), clientv3.WithLimit(1))
				return first, fillAndDelete(ctx, c.root, "gone/", widthKeys())
			}),
	}
}

func fillBelow(ctx context.Context, kv clientv3.KV, prefix string, keys int) error {
	return fillNamed(ctx, kv, keys, *valueBytes, func(i int) string { return prefix + key(i) })
}

func fillAndDelete(ctx context.Context, kv clientv3.KV, prefix string, keys int, options ...clientv3.OpOption) error {
	if err := fillBelow(ctx, kv, prefix, keys); err != nil {
		return err
	}
	return errorOf(kv.Delete(ctx, prefix, append(options, clientv3.WithPrefix())...))
}

func oldRevisionLoads() []tableLoad {
	return []tableLoad{
		repeatedAfter("old-get", "get of an old one of 1,000 versions", 8, 1500, readingOld("a", 1, 1000)),
		repeatedAfter("old-range", "old range of 1,000 keys with 20 versions", 2, 100, readingOld("b", 1000, 20)),
		repeatedAfter("old-count", "old count of 10,000 keys", 2, 60, readingOld("c", 10_000, 3, clientv3.WithCountOnly())),
		repeatedAfter("old-page", "old page of 500 of those", 2, 60, readingOld("d", 10_000, 3, clientv3.WithLimit(500))),
	}
}

// readingOld writes some versions of the keys below prefix. Its operation reads those keys at a
// revision that nine tenths of the versions follow.
func readingOld(prefix string, keys, versions int, options ...clientv3.OpOption) func(context.Context, *cluster) (operation, error) {
	return func(ctx context.Context, c *cluster) (op operation, _ error) {
		versions := scaledDown(versions)
		for version := range versions {
			if err := fillBelow(ctx, c.root, prefix, scaledDown(keys)); err != nil {
				return nil, err
			}
			if version != versions/10 {
				continue
			}
			now, err := c.root.Get(ctx, prefix)
			if err != nil {
				return nil, err
			}
			then := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithRev(now.Header.Revision)}
			op = getting(prefix, append(then, options...)...)
		}
		return op, nil
	}
}

var longPrefix = strings.Repeat("p", 1000)

func longKey(i int) string { return longPrefix + key(i) }

func longKeyLoads() []tableLoad {
	value := randomValue(*valueBytes)
	anyKey := func() string { return longKey(rand.N(widthKeys() / 2)) }
	return []tableLoad{
		repeated("long-get", "get, keys of 1,000 bytes", 32, 3000, func(ctx context.Context, c *clientv3.Client, _ int) error {
			return errorOf(c.Get(ctx, anyKey()))
		}),
		repeated("long-range", "range of 100 such keys", 4, 300, getting(longKey(500), clientv3.WithRange(longKey(600)))),
		repeated("long-count", "count of 10,000 such keys", 2, 100,
			getting(longPrefix, clientv3.WithPrefix(), clientv3.WithCountOnly())),
		repeated("long-put", "put of such a key", 32, 5000, func(ctx context.Context, c *clientv3.Client, _ int) error {
			return errorOf(c.Put(ctx, anyKey(), value))
		}),
	}
}
