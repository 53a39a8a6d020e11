package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"flotilla/integration/etcd/rig"
)

// load is clients that repeat an operation.
type load struct {
	clients int
	// interval is the time between the starts of a client's operations. Zero means full speed.
	interval time.Duration
	op       func(ctx context.Context, client int) error
	// tidy, if set, is for each client after its last operation.
	tidy func(ctx context.Context, client int) error
}

// run plays the load until running ends, and returns the latencies in milliseconds. Operations under way are completed.
// If an operation makes its client late for the next, the delay counts towards that one's latency.
func (l load) run(ctx, running context.Context) (all []float64, err error) {
	var mu sync.Mutex
	began := time.Now()
	err = inParallel(l.clients, l.clients, func(client int) error {
		var own []float64
		for due := began.Add(l.interval * time.Duration(client) / time.Duration(l.clients)); running.Err() == nil; due = due.Add(l.interval) {
			from := due
			if wait := time.Until(due); wait > 0 || l.interval == 0 {
				if wait > 0 && !rig.Pause(running, wait) {
					break
				}
				from = time.Now()
			}
			if err := l.op(ctx, client); err != nil {
				return err
			}
			own = append(own, milliseconds(from))
		}
		mu.Lock()
		defer mu.Unlock()
		all = append(all, own...)
		return nil
	})
	return all, err
}

func milliseconds(since time.Time) float64 { return inMs(time.Since(since)) }

func inMs(d time.Duration) float64 { return d.Seconds() * 1e3 }

func quantile(values []float64, q float64) float64 {
	if len(values) == 0 {
		return 0
	}
	slices.Sort(values)
	return values[min(len(values)-1, int(q*float64(len(values))))]
}

func spread(ms []float64) string {
	return fmt.Sprintf("median %.1f ms, p99 %.1f ms, longest %.1f ms (%d samples)", quantile(ms, 0.5), quantile(ms, 0.99), quantile(ms, 1), len(ms))
}

// The figures of a result.
const (
	perSecond = iota
	p50
	p99
	p999
	cpuPerOp // in microseconds
	clientCPUPerOp
	cores
	rss
	anonymous
	written // MiB
	figures
)

type result [figures]float64

func (r result) speed() string {
	return fmt.Sprintf("%.0f writes/s, median %.2f ms, p99 %.2f ms", r[perSecond], r[p50], r[p99])
}

func (r result) cost() string {
	return fmt.Sprintf("%.3f cores, %.0f MiB resident, %.0f MiB of it anonymous", r[cores], r[rss], r[anonymous])
}

// median returns the median of each figure.
func median(results []result) (m result) {
	for figure := range m {
		var values []float64
		for _, r := range results {
			values = append(values, r[figure])
		}
		m[figure] = quantile(values, 0.5)
	}
	return m
}

// lasting returns a task that lets d pass.
func lasting(d time.Duration) func(context.Context) error {
	return func(ctx context.Context) error {
		rig.Pause(ctx, d)
		return ctx.Err()
	}
}

// measure plays l for as long as meanwhile takes.
func (c *cluster) measure(ctx context.Context, name string, l load, meanwhile func(context.Context) error) (result, error) {
	before, err := c.usage()
	if err != nil {
		return result{}, err
	}
	profiled, began, ended := c.profile(name), time.Now(), make(chan error, 1)
	ctx, abort := context.WithCancel(ctx)
	defer abort()
	running, stop := context.WithCancel(ctx)
	go func() {
		defer stop()
		ended <- meanwhile(ctx)
		time.AfterFunc(rig.Timeout, abort) // ends an operation that hangs
	}()
	ms, err := l.run(ctx, running)
	err = errors.Join(err, <-ended)
	if err == nil && l.clients > 0 && len(ms) == 0 {
		err = errors.New("no operation was made")
	}
	seconds, ops := time.Since(began).Seconds(), float64(len(ms))
	after, usageErr := c.usage()
	cpu := after.cpuSeconds - before.cpuSeconds
	return result{
		perSecond: ops / seconds, p50: quantile(ms, 0.5), p99: quantile(ms, 0.99), p999: quantile(ms, 0.999),
		cpuPerOp: cpu * 1e6 / max(1, ops), cores: cpu / seconds, rss: after.rssMiB, anonymous: after.anonymousMiB,
		clientCPUPerOp: (after.clientCPUSeconds - before.clientCPUSeconds) * 1e6 / max(1, ops),
		written:        after.writtenMiB - before.writtenMiB,
	}, errors.Join(err, usageErr, profiled())
}
