package main

import (
	"context"
	"fmt"
	"time"

	"flotilla/internal/operator/workload"
)

// disksName is the name of the scenario that measures puts on a cloud's disks. It needs -cloud.
const disksName = "disks"

// diskRound is the length of its rounds. They have a fixed time and not a fixed amount of work,
// because the rates differ a hundredfold between its loads and devices.
const diskRound = 1500 * time.Millisecond

func disks(ctx context.Context) error { return compare(ctx, disksName, diskLoads()) }

func diskLoads() []tableLoad {
	loads := []tableLoad{{name: "put-1", title: "put, 1 client", prepare: timedPuts(1, 0)}}
	for _, clients := range []int{4, 16, 64, 256, 1000} {
		loads = append(loads, tableLoad{
			name:    fmt.Sprint("put-", clients),
			title:   fmt.Sprintf("put, %s clients", rounded(float64(clients))),
			prepare: timedPuts(clients, 0),
		})
	}
	return append(loads,
		tableLoad{name: "put-32k", title: "put of 32 KiB, 16 clients", prepare: timedPuts(16, 32<<10)},
		tableLoad{name: "put-256k", title: "put of 256 KiB, 1 client", prepare: timedPuts(1, 256<<10)},
	)
}

// timedPuts returns a load whose clients put values of size bytes at full speed. A size of 0 means
// the size that the flag -value gives.
func timedPuts(clients, size int) preparer {
	return func(ctx context.Context, c *cluster) (round, error) {
		l := c.pool.sharedKeysLoad(clients, min(5000, 50*clients), workload.Request{Kind: workload.Put, Bytes: size})
		length := min(diskRound, *duration)
		return func(ctx context.Context, m *meter) error {
			return m.play(ctx, l, sleepFor(length))
		}, l.warmUp(ctx, 20*clients)
	}
}
