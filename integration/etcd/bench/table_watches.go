package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"flotilla/integration/internal/testbed"
	"flotilla/internal/operator/workload"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

// quietKey is the key that most loads watch. It is written only when a load needs an event.
const quietKey = loadPrefix + "quiet"

// watchLoads returns the rows about watches in the table that compares flotilla with etcd (see
// tableLoad). Only what a round runs through its meter's timed, repeat, once or play is measured.
// The rest of a round sets up watches and history, or checks the events.
func watchLoads() []tableLoad {
	return []tableLoad{
		{
			name:    "watch-new",
			title:   "new watch at a follower, 1 client",
			prepare: withoutSetup(newWatches),
		},
		{
			name:    "watch",
			title:   "put and its event, 1,000 watched keys, 100 clients",
			prepare: watched(4000, 100, 10, 1),
		},
		{
			name:    "watch-fanout",
			title:   "put and its events, 1,000 watches of one key",
			prepare: watched(30, 1, 1, 1000),
		},
		{
			name:    "watch-latency",
			title:   "500 puts a second with 10 events each",
			prepare: workloadRounds(400, pacedEvents),
		},
		{
			name:    "watch-get",
			title:   "2,000 watches catch up; p99 of gets meanwhile",
			prepare: getsBesideCatchUp,
		},
		{
			name:    "resume-narrow",
			title:   "100 watches of a key resume, 50,000 other changes",
			prepare: resumes(0),
		},
		{name: "resume-wide", title: "the same, of 10,000 keys", prepare: resumes(10_000)},
		{name: "catch-up", title: "4 watches replay 50,000 changes, per event", prepare: catchUp},
		{
			name:    "delete",
			title:   "50,000 keys deleted beside 300 watches; their next event",
			prepare: withoutSetup(deleteBesideWatches),
		},
		{
			name:    "reconnect",
			title:   "500 clients reconnect, read and resume a watch",
			prepare: withoutSetup(reconnect),
		},
	}
}

// watch creates a watch that lasts until ctx ends, and returns once the server has confirmed it. To
// give the watch a stream of its own, pass a new clientv3.Watcher.
func watch(ctx context.Context, w clientv3.Watcher, key string, opts ...clientv3.OpOption) (clientv3.WatchChan, error) {
	events := w.Watch(ctx, key, append([]clientv3.OpOption{clientv3.WithCreatedNotify()}, opts...)...)
	if r := <-events; !r.Created || r.Err() != nil {
		return nil, errors.Join(errors.New("a watch was not created"), r.Err(), ctx.Err())
	}
	return events, nil
}

// awaitEvents receives events up to the revision last. It returns an error unless there are exactly
// n, in the order of their revisions.
func awaitEvents(ctx context.Context, events clientv3.WatchChan, n int, last int64) error {
	var got int
	var revision int64
	for revision < last {
		select {
		case r, open := <-events:
			if !open || r.Err() != nil {
				return errors.Join(fmt.Errorf("a watch ended after %d of %d events", got, n), r.Err(), ctx.Err())
			}
			for _, e := range r.Events {
				if e.Kv.ModRevision < revision {
					return fmt.Errorf("an event of revision %d came after one of %d", e.Kv.ModRevision, revision)
				}
				got, revision = got+1, e.Kv.ModRevision
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}

	if got != n || revision != last {
		return fmt.Errorf("%d events up to revision %d in place of %d up to %d", got, revision, n, last)
	}
	return nil
}

// touch writes a key, and returns the revision.
func touch(ctx context.Context, kv clientv3.KV, key string) (int64, error) {
	r, err := kv.Put(ctx, key, "")
	if err != nil {
		return 0, err
	}
	return r.Header.Revision, nil
}

// newWatches measures how fast one client creates watches on one stream at a follower. Afterwards
// it checks that each watch gets an event.
func newWatches(ctx context.Context, m *meter) error {
	var all []clientv3.WatchChan
	err := m.withClientOf(ctx, aFollower, func(client *clientv3.Client) error {
		w := clientv3.NewWatcher(client)
		return m.repeat(1, scaled(1000), func(int, int) error {
			events, err := watch(ctx, w, quietKey)
			all = append(all, events)
			return err
		})
	})
	if err != nil {
		return err
	}

	revision, err := touch(ctx, m.root, quietKey)
	for i := 0; i < len(all) && err == nil; i++ {
		err = awaitEvents(ctx, all[i], 1, revision)
	}
	return err
}

// watched returns a load in which each client writes one of its keys, and waits until all watches
// of that key have the event. Each client has keysEach keys, each key has watchesEach watches, and
// a round makes about n puts.
func watched(n, clients, keysEach, watchesEach int) preparer {
	return workloadRounds(n, func(ctx context.Context, p pool) (*load, error) {
		clients := scaledDown(clients)
		watchesEach := scaledDown(watchesEach)
		value := randomValue(*valueBytes)
		// The watches of key k begin at index k*watchesEach.
		watches := make([]clientv3.WatchChan, clients*keysEach*watchesEach)
		err := inParallel(len(watches), 16, func(i int) (err error) {
			watches[i], err = watch(ctx, p.of(i), key(i/watchesEach))
			return err
		})
		// The rate 0 means as fast as possible.
		return p.customLoad(clients, 0, func(ctx context.Context, client int) error {
			k := client*keysEach + rand.N(keysEach)
			put, err := p.of(client).Put(ctx, key(k), value)
			for i := 0; i < watchesEach && err == nil; i++ {
				err = awaitEvents(ctx, watches[k*watchesEach+i], 1, put.Header.Revision)
			}
			return err
		}), err
	})
}

// pacedEvents returns a load of 500 puts a second. Its keys are divided among ten prefixes
// (resources), each of which has ten watches, so each put causes ten events.
func pacedEvents(_ context.Context, p pool) (*load, error) {
	mix := workload.Mix{Keys: 10 + scaledDown(1000), Resources: 10, Watches: 10 * scaledDown(10)}
	return newLoad(mix, workload.Request{Kind: workload.Put}, 500, 0, p.asOneTenant()), nil
}

// getsBesideCatchUp prepares a load that measures gets while many watches catch up. The watches are
// on one key and spread over ten streams, and each starts at one of the key's last ten revisions.
func getsBesideCatchUp(ctx context.Context, c *cluster) (round, error) {
	const streams = 10
	revisions := make([]int64, 10)
	fillErr := fill(ctx, c.root, 1, *valueBytes)
	touchErr := inParallel(len(revisions), 1, func(i int) (err error) {
		revisions[i], err = touch(ctx, c.root, quietKey)
		return err
	})

	return func(ctx context.Context, m *meter) error {
		return m.timed(func() (int, error) {
			catchingUp, caughtUp := context.WithCancel(ctx)
			var g errgroup.Group
			g.Go(func() error {
				defer caughtUp()
				return inParallel(streams, streams, func(i int) error {
					return catchUpOnStream(ctx, c.pool.of(i), revisions)
				})
			})
			g.Go(func() error { return timeGetsDuring(ctx, catchingUp, m) })
			return streams * scaled(200), g.Wait()
		})
	}, errors.Join(fillErr, touchErr)
}

// catchUpOnStream creates watches of quietKey on a new stream. They start at the given revisions of
// that key in turn. It waits until each has the events from its start revision to the last.
func catchUpOnStream(ctx context.Context, client *clientv3.Client, revisions []int64) error {
	stream := clientv3.NewWatcher(client)
	watches := make([]clientv3.WatchChan, scaled(200))
	for i := range watches {
		events, err := watch(ctx, stream, quietKey, clientv3.WithRev(revisions[i%len(revisions)]))
		if err != nil {
			return err
		}
		watches[i] = events
	}

	last := revisions[len(revisions)-1]
	for i, events := range watches {
		skipped := i % len(revisions) // the revisions before the start of this watch
		if err := awaitEvents(ctx, events, len(revisions)-skipped, last); err != nil {
			return err
		}
	}
	return nil
}

// timeGetsDuring measures one get after another, until the context during ends.
func timeGetsDuring(ctx, during context.Context, m *meter) error {
	for {
		began := time.Now()
		err := list(ctx, m.pool[0], 0, 1, clientv3.WithSerializable())
		m.observe(time.Since(began))
		// The pause keeps the number of gets small, because the nodes' CPU time for them would
		// distort that of the catching up.
		goOn := testbed.Sleep(during, 5*time.Millisecond)
		if err != nil || !goOn {
			return err
		}
	}
}

// busyChanges returns how many keys other than quietKey are written to make a long history.
func busyChanges() int { return scaledDown(50_000) }

// writeHistory makes busyChanges changes of other keys between two writes of quietKey. It returns
// the revisions of those two writes.
func (c *cluster) writeHistory(ctx context.Context) (before, after int64, err error) {
	before, err = touch(ctx, c.root, quietKey)
	if err != nil {
		return 0, 0, err
	}
	if err := fill(ctx, c.pool[0], busyChanges(), *valueBytes); err != nil {
		return 0, 0, err
	}
	after, err = touch(ctx, c.root, quietKey)
	return before, after, err
}

// resumes returns a load of watches that resume from past revisions, each on its own stream and at
// a different revision. With a moreKeys of 0, they watch only quietKey. Otherwise they watch the
// prefix quietKey, under which that many more keys exist that never change.
func resumes(moreKeys int) preparer {
	return func(ctx context.Context, c *cluster) (round, error) {
		var opts []clientv3.OpOption
		if moreKeys > 0 {
			opts = append(opts, clientv3.WithPrefix())
			err := fillNamed(ctx, c.pool[0], scaledDown(moreKeys), *valueBytes, func(i int) string {
				return quietKey + key(i)
			})
			if err != nil {
				return nil, err
			}
		}

		before, after, err := c.writeHistory(ctx)
		return func(ctx context.Context, m *meter) error {
			n := scaledDown(100)
			return m.repeat(n, n, func(_, i int) error {
				// The start revisions are spread over the first half of the history. Each watch
				// then gets one event, the second write of quietKey.
				from := clientv3.WithRev(before + 1 + (after-before)*int64(i)/int64(2*n))
				events, err := watch(
					ctx,
					clientv3.NewWatcher(m.pool.of(i)),
					quietKey,
					append([]clientv3.OpOption{from}, opts...)...,
				)
				if err != nil {
					return err
				}
				return awaitEvents(ctx, events, 1, after)
			})
		}, err
	}
}

// catchUp prepares a load in which four watches replay all the changes of writeHistory.
func catchUp(ctx context.Context, c *cluster) (round, error) {
	const watches = 4
	before, after, err := c.writeHistory(ctx)
	return func(ctx context.Context, m *meter) error {
		return m.once(watches*busyChanges(), func() error {
			return inParallel(watches, watches, func(i int) error {
				events, err := watch(
					ctx,
					clientv3.NewWatcher(m.direct.of(i)),
					loadPrefix,
					clientv3.WithPrefix(),
					clientv3.WithRev(before+1),
				)
				if err != nil {
					return err
				}
				// The watch also covers quietKey, whose second write is the additional event.
				return awaitEvents(ctx, events, busyChanges()+1, after)
			})
		})
	}, err
}

// deleteBesideWatches measures how much a large deletion delays watches of another key. It deletes
// busyChanges keys, and then writes quietKey. The latency of each watch is the time from sending
// the deletion until the watch has the event of that write.
func deleteBesideWatches(ctx context.Context, m *meter) error {
	watches := make([]clientv3.WatchChan, scaledDown(300))
	fillErr := fill(ctx, m.pool[0], busyChanges(), 16)
	watchErr := inParallel(len(watches), 32, func(i int) (err error) {
		watches[i], err = watch(ctx, clientv3.NewWatcher(m.pool.of(i)), quietKey)
		return err
	})
	if err := errors.Join(fillErr, watchErr, m.awaitCPUIdle()); err != nil {
		return err
	}

	return m.timed(func() (int, error) {
		began := time.Now()
		deleted, err := m.pool[0].Delete(ctx, keyPrefix, clientv3.WithPrefix())
		if err != nil {
			return 0, err
		} else if deleted.Deleted != int64(busyChanges()) {
			return 0, fmt.Errorf("%d keys were deleted in place of %d", deleted.Deleted, busyChanges())
		}
		revision, err := touch(ctx, m.pool[0], quietKey)
		if err != nil {
			return 0, err
		}
		return 1, inParallel(len(watches), len(watches), func(i int) error {
			defer func() { m.observe(time.Since(began)) }()
			return awaitEvents(ctx, watches[i], 1, revision)
		})
	})
}

// reconnect measures many clients that connect at the same moment, as after a load balancer's
// restart. Each reads a key, and resumes a watch that has missed one event.
func reconnect(ctx context.Context, m *meter) error {
	missed, err := touch(ctx, m.root, quietKey)
	if err := errors.Join(err, fill(ctx, m.root, 1, *valueBytes)); err != nil {
		return err
	}

	clients := make(pool, scaledDown(500))
	err = m.repeat(len(clients), len(clients), func(_, i int) (err error) {
		clients[i], err = m.connectAs(loadUser, m.Members[i%m.Nodes].Addr)
		if err != nil {
			return err
		}
		if err := list(ctx, clients[i], 0, 1); err != nil {
			return err
		}
		events, err := watch(ctx, clients[i], quietKey, clientv3.WithRev(missed))
		if err != nil {
			return err
		}
		return awaitEvents(ctx, events, 1, missed)
	})
	for _, client := range clients {
		if client != nil {
			_ = client.Close()
		}
	}
	return err
}
