package main

import (
	"context"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// widthName is the name of the scenario that measures the features that the table leaves out. Its
// purpose is to find a feature that costs far more than in etcd, so do not tune flotilla to its
// loads. They only check that requests succeed. The tests compare the answers with etcd's.
const widthName = "width"

func width(ctx context.Context) error { return compare(ctx, widthName, widthLoads()) }

// widthLoads returns its loads. Those of one dataset share their clusters, and may change the data.
func widthLoads() []tableLoad {
	filled := &dataset{fill: func(ctx context.Context, c *cluster) error {
		return fill(ctx, c.root, widthKeys(), *valueBytes)
	}}
	longKeys := &dataset{fill: func(ctx context.Context, c *cluster) error {
		return fillNamed(ctx, c.root, widthKeys()/2, *valueBytes, longKey)
	}}
	return slices.Concat(
		on(filled, slices.Concat(gatewayLoads(), maintenanceLoads(), rangeOptionLoads(), changeLoads())),
		on(new(dataset), oldRevisionLoads()),
		on(longKeys, longKeyLoads()),
		on(new(dataset), slices.Concat(leaseQueryLoads(), recipeLoads(), watchOptionLoads())),
		userLoads(),
	)
}

// widthKeys returns the number of keys that most of its loads work on.
func widthKeys() int { return max(2000, scaledDown(20_000)) }

// on gives all loads the same data.
func on(data *dataset, loads []tableLoad) []tableLoad {
	for i := range loads {
		loads[i].data = data
	}
	return loads
}

// operation is what a load repeats. number says which of the load's clients calls it, and client is
// that one's connection.
type operation func(ctx context.Context, client *clientv3.Client, number int) error

// repeated returns a load in which so many clients together call op n times in a round.
func repeated(name, title string, clients, n int, op operation) tableLoad {
	return repeatedAfter(name, title, clients, n, func(context.Context, *cluster) (operation, error) { return op, nil })
}

// repeatedAfter is repeated for an operation that setup returns, once it has prepared the cluster.
func repeatedAfter(
	name, title string,
	clients, n int,
	setup func(context.Context, *cluster) (operation, error),
) tableLoad {
	prepare := func(ctx context.Context, c *cluster) (round, error) {
		op, err := setup(ctx, c)
		if err != nil {
			return nil, err
		}
		return func(ctx context.Context, m *meter) error {
			return m.repeat(clients, scaled(n), func(number, _ int) error { return op(ctx, m.pool.of(number), number) })
		}, op(ctx, c.pool[0], 0) // warms the caches up
	}
	return tableLoad{name: name, title: title, prepare: prepare}
}

// errorOf drops the response of a call.
func errorOf[T any](_ T, err error) error { return err }

// listOf returns the results of f for 0 to n-1.
func listOf[T any](n int, f func(int) T) []T {
	list := make([]T, n)
	for i := range list {
		list[i] = f(i)
	}
	return list
}

// getting returns the operation that reads key with these options.
func getting(key string, options ...clientv3.OpOption) operation {
	return func(ctx context.Context, client *clientv3.Client, _ int) error {
		return errorOf(client.Get(ctx, key, options...))
	}
}

// committing returns the operation that commits a transaction.
func committing(conditions []clientv3.Cmp, ops ...clientv3.Op) operation {
	return func(ctx context.Context, client *clientv3.Client, _ int) error {
		return errorOf(client.Txn(ctx).If(conditions...).Then(ops...).Commit())
	}
}
