package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/internal/util/latency"
)

func msSince(since time.Time) float64 { return inMs(time.Since(since)) }

func inMs(d time.Duration) float64 { return d.Seconds() * 1e3 }

// describeLatencies formats the median, the 99th percentile and the maximum of the latencies ms.
func describeLatencies(ms []float64) string {
	return fmt.Sprintf("median %.1f ms, p99 %.1f ms, longest %.1f ms (%d samples)",
		latency.Quantile(ms, 0.5), latency.Quantile(ms, 0.99), latency.Quantile(ms, 1), len(ms))
}

// These constants are the indexes of the figures in a result.
const (
	perSecond = iota // requests per second
	p50              // the median latency, in milliseconds like the next two
	p99
	p999
	cpuPerOp       // the nodes' CPU time per request, in microseconds
	clientCPUPerOp // the benchmark's own CPU time per request, in microseconds
	cores          // the mean number of cores that the nodes have used
	rss            // the nodes' resident memory at the end, in MiB
	anonymous      // the part of rss that is not mapped files
	written        // the MiB that the nodes have written to files
	figureCount
)

// result is the figures of one measurement, indexed by the constants above.
type result [figureCount]float64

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
		m[figure] = latency.Quantile(values, 0.5)
	}
	return m
}

// measure runs the load l for as long as the function meanwhile runs. It returns the load's speed,
// and what the nodes have used in that time. If -profile asks for profiles, their files are named
// after name.
func (c *cluster) measure(
	ctx context.Context,
	name string,
	l *load,
	meanwhile func(context.Context) error,
) (result, error) {
	before, err := c.usage()
	if err != nil {
		return result{}, err
	}

	endProfiles, began := c.profile(name), time.Now()
	played, err := l.play(ctx, meanwhile)
	seconds := time.Since(began).Seconds()
	ops := float64(played.All.Count)
	after, usageErr := c.usage()
	cpu := after.cpuSeconds - before.cpuSeconds
	return result{
		perSecond:      ops / seconds,
		p50:            inMs(played.All.P50),
		p99:            inMs(played.All.P99),
		p999:           inMs(played.All.P999),
		cpuPerOp:       cpu * 1e6 / max(1, ops),
		cores:          cpu / seconds,
		rss:            after.rssMiB,
		anonymous:      after.anonymousMiB,
		clientCPUPerOp: (after.clientCPUSeconds - before.clientCPUSeconds) * 1e6 / max(1, ops),
		written:        after.writtenMiB - before.writtenMiB,
	}, errors.Join(err, usageErr, endProfiles())
}
