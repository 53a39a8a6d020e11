package main

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
)

// This file has the loads of the scenario "width" for maintenance, leases, locks and watches.

// lastingTTL is a lease's TTL in seconds that outlasts a run.
const lastingTTL = 3600

func maintenanceLoads() []tableLoad {
	maintenance := func(c *clientv3.Client) pb.MaintenanceClient { return pb.NewMaintenanceClient(c.ActiveConnection()) }
	return []tableLoad{
		repeated("member-list", "MemberList", 4, 1000, func(ctx context.Context, c *clientv3.Client, _ int) error {
			return errorOf(c.MemberList(ctx))
		}),
		repeated("status", "Status", 4, 1000, func(ctx context.Context, c *clientv3.Client, _ int) error {
			return errorOf(maintenance(c).Status(ctx, &pb.StatusRequest{}))
		}),
		repeated("alarm-list", "list of alarms", 4, 500, func(ctx context.Context, c *clientv3.Client, _ int) error {
			return errorOf(c.AlarmList(ctx))
		}),
		repeated("hash", "HashKV of 20,000 keys", 1, 9, func(ctx context.Context, c *clientv3.Client, _ int) error {
			// The put keeps a server from answering with a hash that it has cached.
			return errors.Join(errorOf(c.Put(ctx, "hashed", "")), errorOf(maintenance(c).HashKV(ctx, &pb.HashKVRequest{})))
		}),
	}
}

func leaseQueryLoads() []tableLoad {
	listLeases := func(ctx context.Context, c *clientv3.Client, _ int) error { return errorOf(c.Leases(ctx)) }
	return []tableLoad{
		repeatedAfter("lease-ttl", "a lease's time to live", 8, 6000, askingTTL("one/", 1)),
		repeatedAfter("lease-keys", "the same with its 5,000 keys", 2, 60, askingTTL("many/", 5000, clientv3.WithAttachedKeys())),
		repeated("lease-list", "list of 2 leases", 4, 1000, listLeases),
		repeatedAfter("lease-list-5000", "list of 5,000 leases", 2, 60, func(ctx context.Context, c *cluster) (operation, error) {
			return listLeases, errorOf(grantLeases(ctx, c, scaledDown(5000)))
		}),
	}
}

func grantLeases(ctx context.Context, c *cluster, n int) ([]clientv3.LeaseID, error) {
	ids := make([]clientv3.LeaseID, n)
	return ids, inParallel(n, 100, func(i int) error {
		lease, err := c.root.Grant(ctx, lastingTTL)
		if err == nil {
			ids[i] = lease.ID
		}
		return err
	})
}

// askingTTL grants a lease with so many keys below prefix. Its operation asks for the time to live.
func askingTTL(prefix string, keys int, options ...clientv3.LeaseOption) func(context.Context, *cluster) (operation, error) {
	return func(ctx context.Context, c *cluster) (operation, error) {
		ids, err := grantLeases(ctx, c, 1)
		if err != nil {
			return nil, err
		}
		err = inParallel(scaledDown(keys), 100, func(i int) error {
			return errorOf(c.root.Put(ctx, prefix+key(i), "", clientv3.WithLease(ids[0])))
		})
		return func(ctx context.Context, client *clientv3.Client, _ int) error {
			r, err := client.TimeToLive(ctx, ids[0], options...)
			if err == nil && r.TTL <= 0 {
				return errors.New("the lease has ended")
			}
			return err
		}, err
	}
}

// recipeLoads returns the loads of the services for elections and locks, which run in the server.
func recipeLoads() []tableLoad {
	const contenders = 8
	type turn func(ctx context.Context, c *clientv3.Client, lease int64) error
	contending := func(take turn) func(context.Context, *cluster) (operation, error) {
		return func(ctx context.Context, c *cluster) (operation, error) {
			ids, err := grantLeases(ctx, c, contenders)
			return func(ctx context.Context, client *clientv3.Client, number int) error {
				return take(ctx, client, int64(ids[number]))
			}, err
		}
	}
	return []tableLoad{
		repeatedAfter("election", "campaign, proclaim and resign, 8 contenders", contenders, 150, contending(leadOnce)),
		repeatedAfter("lock-service", "the lock service, 8 contenders", contenders, 200, contending(lockOnce)),
	}
}

func leadOnce(ctx context.Context, c *clientv3.Client, lease int64) error {
	election, name := v3electionpb.NewElectionClient(c.ActiveConnection()), []byte("election")
	won, err := election.Campaign(ctx, &v3electionpb.CampaignRequest{Name: name, Lease: lease, Value: []byte("first")})
	if err != nil {
		return err
	}
	return errors.Join(
		errorOf(election.Proclaim(ctx, &v3electionpb.ProclaimRequest{Leader: won.Leader, Value: []byte("second")})),
		errorOf(election.Leader(ctx, &v3electionpb.LeaderRequest{Name: name})),
		errorOf(election.Resign(ctx, &v3electionpb.ResignRequest{Leader: won.Leader})),
	)
}

func lockOnce(ctx context.Context, c *clientv3.Client, lease int64) error {
	locks := v3lockpb.NewLockClient(c.ActiveConnection())
	held, err := locks.Lock(ctx, &v3lockpb.LockRequest{Name: []byte("lock"), Lease: lease})
	if err != nil {
		return err
	}
	return errorOf(locks.Unlock(ctx, &v3lockpb.UnlockRequest{Key: held.Key}))
}

func watchOptionLoads() []tableLoad {
	putting := func(key string, size int) func(context.Context, pool) error {
		value := randomValue(size)
		return func(ctx context.Context, p pool) error { return errorOf(p[0].Put(ctx, key, value)) }
	}
	askProgress := func(ctx context.Context, p pool) error {
		return inParallel(len(p), 1, func(i int) error { return p[i].RequestProgress(ctx) })
	}
	previous := clientv3.WithPrevKV()
	return []tableLoad{
		repeatedAfter("watch-filtered", "put that 500 watches filter out", 1, 150,
			func(ctx context.Context, c *cluster) (operation, error) {
				put := putting("filtered", *valueBytes)
				_, err := openWatchesOf(ctx, c.pool, "filtered", 500, clientv3.WithFilterPut())
				return func(ctx context.Context, _ *clientv3.Client, _ int) error { return put(ctx, c.pool) }, err
			}),
		repeatedAfter("watch-prev-kv", "put and its events with `prev_kv`, 100 watches", 1, 100,
			watching("previous", 100, putting("previous", 2400), previous)),
		repeatedAfter("watch-fragment", "put of 1.2 MB and its events in fragments", 1, 10,
			watching("large", 3, putting("large", 1_200_000), previous, clientv3.WithFragment())),
		repeatedAfter("watch-progress", "request for progress, 60 watches", 1, 300, watching("quiet", 60, askProgress)),
	}
}

// watching opens n watches of key. Its operation calls cause, and waits for a response of each.
func watching(
	key string,
	n int,
	cause func(context.Context, pool) error,
	options ...clientv3.OpOption,
) func(context.Context, *cluster) (operation, error) {
	return func(ctx context.Context, c *cluster) (operation, error) {
		watches, err := openWatchesOf(ctx, c.pool, key, n, options...)
		return func(ctx context.Context, _ *clientv3.Client, _ int) error {
			err := cause(ctx, c.pool)
			for i := 0; i < len(watches) && err == nil; i++ {
				select {
				case r := <-watches[i]:
					err = r.Err()
				case <-ctx.Done():
					err = ctx.Err()
				}
			}
			return err
		}, err
	}
}

func openWatchesOf(ctx context.Context, p pool, key string, n int, options ...clientv3.OpOption) ([]clientv3.WatchChan, error) {
	watches := make([]clientv3.WatchChan, n)
	return watches, inParallel(n, 1, func(i int) (err error) {
		watches[i], err = watch(ctx, p.of(i), key, options...)
		return err
	})
}
