package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/operator/workload"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// pool is a set of etcd clients, each with its own connection. The many simulated clients of a load
// share them.
type pool []*clientv3.Client

// of returns the etcd client that the simulated client with the given number uses.
func (p pool) of(client int) *clientv3.Client { return p[client%len(p)] }

// load sends one kind of request for a benchmark, and treats every failed request as an error. For
// example, this has 100 clients overwrite the same 1,000 keys for a second:
//
//	l := p.sharedKeysLoad(100, 1000, workload.Request{Kind: workload.Put})
//	result, err := l.play(ctx, sleepFor(time.Second))
//
// Call warmUp first to store the load's keys. Without warmUp, the load works on the keys that the
// function fill has written.
type load struct {
	*workload.Load
	err       error // the error of workload.New, which play returns
	succeeded int64 // requests that succeeded, in all calls of play
}

// newLoad returns a load in which each tenant sends the request r, rate times a second. A rate of
// zero means full speed. A tenant is a target with its own keys and connections, and mix describes
// each tenant's data.
func newLoad(mix workload.Mix, r workload.Request, rate float64, clients int, tenants []workload.Tenant) *load {
	r.Rate = rate
	// At full speed, Rate is only the request's weight among those of the mix. There
	// is just one request, so any positive weight will do.
	if rate == 0 {
		r.Rate = 1
	}
	mix.Requests, mix.ValueBytes = []workload.Request{r}, *valueBytes
	l, err := workload.New(
		workload.Config{
			Mix:     mix,
			Prefix:  keyPrefix,
			Paced:   rate > 0,
			Clients: clients,
			Timeout: rig.Timeout,
		},
		tenants,
	)
	return &load{Load: l, err: err}
}

// sharedKeysLoad returns a load whose clients all work on the same keys, at full speed.
func (p pool) sharedKeysLoad(clients, keys int, r workload.Request) *load {
	return newLoad(workload.Mix{Keys: keys}, r, 0, clients, p.asOneTenant())
}

// asOneTenant returns a single tenant that has all connections of the pool.
func (p pool) asOneTenant() []workload.Tenant {
	tenant := workload.Tenant{Name: rig.Default}
	for _, client := range p {
		tenant.Conns = append(tenant.Conns, client.ActiveConnection())
	}
	return []workload.Tenant{tenant}
}

// ownKeysLoad returns a load in which each client is a tenant, with its own keys and leases. A
// client has one request under way at a time, and sends rate of them a second. A rate of 0 means
// full speed.
func (p pool) ownKeysLoad(clients int, rate float64, mix workload.Mix, r workload.Request) *load {
	tenants := make([]workload.Tenant, clients)
	for i := range tenants {
		conns := []workload.Conn{p.of(i).ActiveConnection()}
		tenants[i] = workload.Tenant{
			Name:      fmt.Sprint("client ", i),
			Subprefix: fmt.Sprint("c", i, "/"),
			Conns:     conns,
		}
	}
	if rate > 0 {
		clients = 1 // At a fixed rate, the number of clients is per tenant, and not in total.
	}
	return newLoad(mix, r, rate, clients, tenants)
}

// customLoad returns a load in which each client calls op, rate times a second. A rate of 0 means
// full speed.
func (p pool) customLoad(clients int, rate float64, op func(ctx context.Context, client int) error) *load {
	return p.ownKeysLoad(clients, rate, workload.Mix{}, workload.Request{Kind: workload.Custom, Do: op})
}

// play runs the load until task returns, and then waits for the requests under way. It returns an
// error if the task has failed, or if any request has failed or was never sent.
func (l *load) play(ctx context.Context, task func(context.Context) error) (workload.Result, error) {
	r, err := l.playDespiteFailures(ctx, task)
	if r.Failed+r.Missed > 0 {
		err = errors.Join(err, fmt.Errorf("%d requests were never sent, and %d failed: %v",
			r.Missed, r.Failed, r.Causes))
	}
	return r, err
}

// playDespiteFailures is like play, but only counts the requests that failed or were never sent.
func (l *load) playDespiteFailures(ctx context.Context, task func(context.Context) error) (workload.Result, error) {
	if l.err != nil {
		return workload.Result{}, l.err
	}
	running, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() {
		defer stop()
		ended <- task(ctx)
	}()
	// Ignore Play's error, which only says that its context has ended.
	r, _ := l.Play(running, math.MaxInt64)
	l.succeeded += r.All.Count
	return r, <-ended
}

// warmUp stores the load's keys, opens its watches, and plays about n requests. The load is closed
// when ctx ends.
func (l *load) warmUp(ctx context.Context, n int) error {
	if l.err != nil {
		return l.err
	}
	context.AfterFunc(ctx, l.Close)
	if err := l.Prepare(ctx); err != nil {
		return err
	}
	_, err := l.play(ctx, l.untilSucceeded(ctx, n))
	return err
}

// untilSucceeded returns a task to pass to the next call of play. The task ends once n requests
// have succeeded, one has failed, or the time given by the flag -duration has passed.
func (l *load) untilSucceeded(ctx context.Context, n int) func(context.Context) error {
	// Playing for no time resets the load's counts. Play fails if ctx has ended, which the task
	// reports too.
	_, _ = l.Play(ctx, 0)
	return func(ctx context.Context) error {
		for began := time.Now(); time.Since(began) < *duration && testbed.Sleep(ctx, 10*time.Millisecond); {
			if _, succeeded, failed := l.Counts(); succeeded >= int64(max(1, n)) || failed > 0 {
				break
			}
		}
		return ctx.Err()
	}
}

// sleepFor returns a task that sleeps for d.
func sleepFor(d time.Duration) func(context.Context) error {
	return func(ctx context.Context) error {
		testbed.Sleep(ctx, d)
		return ctx.Err()
	}
}
