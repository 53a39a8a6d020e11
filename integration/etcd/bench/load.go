package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/workload"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// pool is the instances of etcd's client that the clients of a load share.
type pool []*clientv3.Client

func (p pool) of(client int) *clientv3.Client { return p[client%len(p)] }

// load is a workload in which every request must succeed. Unless it is prepared, it works on the
// keys that fill has written.
type load struct {
	*workload.Load
	err       error // the error of workload.New, which play returns
	succeeded int64 // requests that succeeded, in all calls of play
}

// newLoad returns a load in which each tenant sends the request r, rate times a second. A rate of
// zero means full speed.
func newLoad(mix workload.Mix, r workload.Request, rate float64, clients int, tenants []workload.Tenant) *load {
	r.Rate = rate
	// Without pacing, the rate is only the request's share of the mix, and there is just this one
	// request.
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

// shared returns a load whose clients all work on the same keys, at full speed.
func (p pool) shared(clients, keys int, r workload.Request) *load {
	return newLoad(workload.Mix{Keys: keys}, r, 0, clients, p.asOneTenant())
}

func (p pool) asOneTenant() []workload.Tenant {
	tenant := workload.Tenant{Name: rig.Default}
	for _, client := range p {
		tenant.Conns = append(tenant.Conns, client.ActiveConnection())
	}
	return []workload.Tenant{tenant}
}

// separate returns a load whose clients each have their own keys and leases, and one request under
// way at a time.
func (p pool) separate(clients int, rate float64, mix workload.Mix, r workload.Request) *load {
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
		clients = 1 // A paced load counts its clients per tenant.
	}
	return newLoad(mix, r, rate, clients, tenants)
}

// repeat returns a load whose clients each repeat op.
func (p pool) repeat(clients int, rate float64, op func(ctx context.Context, client int) error) *load {
	return p.separate(clients, rate, workload.Mix{}, workload.Request{Kind: workload.Custom, Do: op})
}

// play plays the load for as long as the function meanwhile runs, and then completes the requests
// under way. Such a function is called a task.
func (l *load) play(ctx context.Context, meanwhile func(context.Context) error) (workload.Result, error) {
	if l.err != nil {
		return workload.Result{}, l.err
	}
	running, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() {
		defer stop()
		ended <- meanwhile(ctx)
	}()
	r, _ := l.Play(running, math.MaxInt64) // Its error only says that running has ended.
	l.succeeded += r.All.Count
	err := <-ended
	if r.Failed+r.Missed > 0 {
		err = errors.Join(err, fmt.Errorf("%d requests were never sent, and %d failed: %v",
			r.Missed, r.Failed, r.Causes))
	}
	return r, err
}

// warmUp prepares the load, and plays about n requests. The load is closed when ctx ends.
func (l *load) warmUp(ctx context.Context, n int) error {
	if l.err != nil {
		return l.err
	}
	context.AfterFunc(ctx, l.Close)
	if err := l.Prepare(ctx); err != nil {
		return err
	}
	_, err := l.play(ctx, l.until(ctx, n))
	return err
}

// until returns a task to pass to the next call of play. The task ends after n requests, or after
// -duration if that is sooner.
func (l *load) until(ctx context.Context, n int) func(context.Context) error {
	_, _ = l.Play(ctx, 0) // This resets the counts. If ctx has ended, the task reports it.
	return func(ctx context.Context) error {
		for began := time.Now(); time.Since(began) < *duration && testbed.Sleep(ctx, 10*time.Millisecond); {
			if _, succeeded, failed := l.Counts(); succeeded >= int64(max(1, n)) || failed > 0 {
				break
			}
		}
		return ctx.Err()
	}
}

// sleepFor returns a task that lets d pass.
func sleepFor(d time.Duration) func(context.Context) error {
	return func(ctx context.Context) error {
		testbed.Sleep(ctx, d)
		return ctx.Err()
	}
}
