package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/operator/workload"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

var (
	saturateFor    = flag.Duration("saturate", 0, "table: length of a round of the load saturated, which is left out without this")
	saturateRounds = flag.Int("saturate-rounds", 1, "table: rounds of the load saturated")
	saturateKeys   = flag.Int("saturate-keys", 100_000, "table: keys that the load saturated overwrites")
)

// sweepDelay is how long to wait after a compaction until flotilla has begun to remove the history
// from the keyspace's file, which it does in the background. Etcd needs no such wait, because it
// answers only when it has removed the history.
const sweepDelay = 2300 * time.Millisecond

// writeLoads returns the rows about writes in the table that compares flotilla with etcd (see
// tableLoad). For example, puts(100, 7000, 10_000, 0) means that 100 clients make 7,000 puts to
// 10,000 keys, before the flag -scale is applied.
//
// Only what a round runs through its meter's timed, repeat or play is measured. The code after that
// call checks that the system has answered correctly.
func writeLoads() []tableLoad {
	return []tableLoad{
		{name: "put-1", title: "put, 1 client", prepare: puts(1, 500, 1000, 0), withFloor: true},
		{name: "put-100", title: "put, 100 clients", prepare: puts(100, 7000, 10_000, 0), withFloor: true},
		{name: "put-1000", title: "put, 1,000 clients", prepare: puts(1000, 12_000, 10_000, 0), withFloor: true},
		{
			name:        "saturated",
			title:       "put, 1,000 clients, with compactions",
			prepare:     saturate,
			showSlowest: true,
			long:        true,
		},
		{
			name:    "put-16k",
			title:   "put of 16 KiB, 16 clients",
			prepare: puts(16, 1000, 1000, 16<<10),
		},
		{name: "put-1m", title: "put of 1 MB, 2 clients", prepare: puts(2, 100, 16, 1e6)},
		{name: "txn-update", title: "compare and put, 100 clients", prepare: workloadRounds(5000, updates)},
		{
			name:    "txn-put",
			title:   "transaction of 16 puts, 100 clients",
			prepare: withoutSetup(txnPuts),
		},
		{
			name:    "txn-mixed",
			title:   "put or range of 100 in a transaction, 100 clients",
			data:    new(smallData),
			prepare: withoutSetup(txnMixed),
		},
		{name: "stm", title: "transfer by STM, 16 clients", prepare: transfers},
		{name: "lock", title: "lock and unlock, 30 contenders", prepare: locks},
		{name: "compact", title: "compaction, per old version", prepare: withoutSetup(compaction)},
	}
}

// puts returns a load of n puts from the given number of clients. The clients share a set of keys,
// whose number is keys. Each put overwrites a random one with size bytes. A size of 0 means the
// size that the flag -value gives.
func puts(clients, n, keys, size int) preparer {
	return workloadRounds(n, func(_ context.Context, p pool) (*load, error) {
		return p.sharedKeysLoad(
			scaledDown(clients), scaledDown(keys), workload.Request{Kind: workload.Put, Bytes: size},
		), nil
	})
}

// saturate prepares the load that puts at full speed while the history is compacted regularly. The
// flag -saturate gives its duration.
func saturate(ctx context.Context, c *cluster) (round, error) {
	l := c.pool.sharedKeysLoad(scaledDown(1000), scaledDown(*saturateKeys), workload.Request{Kind: workload.Put})
	return func(ctx context.Context, m *meter) error {
		return m.play(ctx, l, c.compacting(*saturateFor))
	}, l.warmUp(ctx, scaled(1000))
}

// updates returns the load in which each client repeatedly updates one key of its own, with a
// transaction that compares and then puts. The rate 0 means full speed.
func updates(_ context.Context, p pool) (*load, error) {
	return p.ownKeysLoad(scaledDown(100), 0, workload.Mix{Keys: 1}, workload.Request{Kind: workload.Update}), nil
}

// txnPuts lets each client overwrite 16 keys of its own in each transaction. Afterwards it checks
// that all of a client's keys have the revision of that client's last transaction.
func txnPuts(ctx context.Context, m *meter) error {
	const each = 16
	value := randomValue(*valueBytes)
	revisions := make([]int64, scaledDown(100))
	err := m.repeat(len(revisions), scaled(1500), func(client, _ int) error {
		var ops []clientv3.Op
		for k := range each {
			ops = append(ops, clientv3.OpPut(key(client*each+k), value))
		}
		r, err := m.pool.of(client).Txn(ctx).Then(ops...).Commit()
		if err == nil {
			revisions[client] = r.Header.Revision
		}
		return err
	})
	for client, revision := range revisions {
		if err != nil || revision == 0 {
			continue
		}
		var r *clientv3.GetResponse
		r, err = m.root.Get(
			ctx,
			key(client*each),
			clientv3.WithRange(key((client+1)*each)),
			clientv3.WithMinModRev(revision),
		)
		if err == nil && len(r.Kvs) != each {
			err = fmt.Errorf("%d keys have revision %d in place of %d", len(r.Kvs), revision, each)
		}
	}
	return err
}

// txnMixed measures transactions that alternate between a range of 100 keys and a put.
func txnMixed(ctx context.Context, m *meter) error {
	padding, span := randomValue(*valueBytes), scaledDown(100)
	return m.repeat(scaledDown(100), scaled(2500), func(client, i int) error {
		first := rand.N(smallKeys() - span + 1)
		op := clientv3.OpPut(key(first), valueOf(key(first), padding))
		if i%2 == 0 {
			op = clientv3.OpGet(key(first), clientv3.WithRange(key(first+span)))
		}
		r, err := m.pool.of(client).Txn(ctx).Then(op).Commit()
		if err != nil || op.IsPut() {
			return err
		}
		return checkPairs(r.Responses[0].GetResponseRange().GetKvs(), first, span, *valueBytes)
	})
}

// transfers moves money between accounts with STM, the software transactional memory of etcd's
// client. The sum of the balances must stay zero.
//
// Each client stays with one node (m.direct). STM makes its later reads without asking the leader,
// at the revision of its first read, and another node may not have that revision yet.
func transfers(context.Context, *cluster) (round, error) {
	accounts := 1 + scaledDown(1000)
	add := func(s concurrency.STM, account, amount int) {
		balance, _ := strconv.Atoi(s.Get(key(account))) // A missing account has the balance 0.
		s.Put(key(account), strconv.Itoa(balance+amount))
	}
	return func(ctx context.Context, m *meter) error {
		err := m.repeat(16, scaled(1200), func(client, _ int) error {
			from := rand.N(accounts)
			// Choose any account but from.
			to := (from + 1 + rand.N(accounts-1)) % accounts
			_, err := concurrency.NewSTM(m.direct.of(client), func(s concurrency.STM) error {
				add(s, from, -1)
				add(s, to, 1)
				return nil
			}, concurrency.WithAbortContext(ctx))
			return err
		})
		if err != nil {
			return err
		}

		r, err := m.root.Get(ctx, keyPrefix, clientv3.WithPrefix())
		if err != nil {
			return err
		}

		sum := 0
		for _, kv := range r.Kvs {
			// A value that is no number spoils the sum.
			balance, _ := strconv.Atoi(string(kv.Value))
			sum += balance
		}
		if sum != 0 || len(r.Kvs) < 2 {
			return fmt.Errorf("%d accounts have a sum of %d", len(r.Kvs), sum)
		}
		return nil
	}, nil
}

// locks prepares the load in which 30 clients contend for one lock. It checks that they get the
// lock in the order in which they asked for it.
func locks(ctx context.Context, c *cluster) (round, error) {
	sessions := make([]*concurrency.Session, 1+scaledDown(29))
	err := inParallel(len(sessions), len(sessions), func(i int) (err error) {
		sessions[i], err = concurrency.NewSession(c.pool.of(i), concurrency.WithContext(ctx))
		return err
	})
	var latest atomic.Int64
	return func(ctx context.Context, m *meter) error {
		return m.repeat(len(sessions), scaled(200), func(client, _ int) error {
			mutex := concurrency.NewMutex(sessions[client], loadPrefix+"lock")
			if err := mutex.Lock(ctx); err != nil {
				return err
			}
			owner := mutex.IsOwner()
			// A contender's place in the queue is the revision that created its key. It must be
			// above that of the previous holder.
			place := owner.GetCompare().GetCreateRevision()
			if previous := latest.Swap(place); previous >= place {
				return fmt.Errorf("the contender of revision %d got the lock out of turn", place)
			}
			return mutex.Unlock(ctx)
		})
	}, err
}

// compaction overwrites some keys many times, and measures the removal of the old versions.
func compaction(ctx context.Context, m *meter) error {
	// fillNamed writes the keys in turn, again and again, in transactions of up to 128 puts. A
	// transaction may not repeat a key, so there must be at least 128 keys. versions is the number
	// of writes that overwrite a key, each of which leaves an old version.
	keys, versions := 128+scaledDown(5000), scaledDown(25_000)
	err := fillNamed(ctx, m.pool[0], keys+versions, *valueBytes, func(i int) string {
		return key(i % keys)
	})
	if err != nil {
		return err
	}

	compact := func() (int, error) {
		began := time.Now()
		err := m.compactAll(ctx)
		m.observe(time.Since(began))
		if err == nil && m.Server == rig.Flotilla {
			err = sleepFor(sweepDelay)(ctx)
		}
		return versions, err
	}
	if err := errors.Join(m.awaitCPUIdle(), m.timed(compact)); err != nil {
		return err
	}
	// The CPU time includes the sweep. A rate would time the wait for it, so the round has none.
	delete(m.figures, rateName)

	if _, err := m.root.Get(ctx, key(0), clientv3.WithRev(1)); !errors.Is(err, rpctypes.ErrCompacted) {
		return fmt.Errorf("a read of a compacted revision gave: %v", err)
	}
	// Check that every key has survived with its value.
	return list(ctx, m.root, 0, keys)
}
