package main

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"flotilla/integration/etcd/rig"
)

// This file has the light, steady load by which the scenarios "cuts" and "hung" count what clients
// lose during a fault.

// Each writer begins a put every steadyPutInterval, whether or not its last one has ended. A client
// that waited would make few of the slow puts, and so hide them.
const steadyPutInterval, steadyPutLimit = time.Second, 5 * time.Second

// timedPut is a put that has ended.
type timedPut struct {
	begin, end time.Time
	failed     bool
}

// startPuts makes the writers take turns. stop waits for the puts under way, and returns all.
func startPuts(ctx context.Context, writers []*clientv3.Client) (stop func() []timedPut) {
	var mu sync.Mutex
	var puts []timedPut
	value := randomValue(*valueBytes)
	put := func(writer int) {
		ctx, cancel := context.WithTimeout(ctx, steadyPutLimit)
		defer cancel()
		begin := time.Now()
		_, err := writers[writer].Put(ctx, key(writer), value)
		ended := timedPut{begin: begin, end: time.Now(), failed: err != nil}

		mu.Lock()
		defer mu.Unlock()
		puts = append(puts, ended)
	}

	var running sync.WaitGroup
	stopped := make(chan struct{})
	running.Go(func() {
		turns := time.NewTicker(steadyPutInterval / time.Duration(len(writers)))
		defer turns.Stop()
		for turn := 0; ; turn++ {
			select {
			case <-turns.C:
				running.Go(func() { put(turn % len(writers)) })
			case <-stopped:
				return
			}
		}
	})
	return func() []timedPut {
		close(stopped)
		running.Wait()
		return puts
	}
}

// holdLeases has each holder keep a new lease alive until ctx ends. lost counts the leases that
// etcd's client has given up, because they have expired or were not renewed within their time.
func holdLeases(ctx context.Context, holders []*clientv3.Client, ttlSeconds int64) (lost *atomic.Int64, _ error) {
	lost = new(atomic.Int64)
	return lost, inParallel(len(holders), 10, func(i int) error {
		var lease *clientv3.LeaseGrantResponse
		err := rig.Eventually(ctx, func(ctx context.Context) (err error) {
			lease, err = holders[i].Grant(ctx, ttlSeconds)
			return err
		})
		if err != nil {
			return err
		}
		renewals, err := holders[i].KeepAlive(ctx, lease.ID)
		if err != nil {
			return err
		}
		go func() {
			for range renewals {
			}
			lost.Add(1)
		}()
		return nil
	})
}
