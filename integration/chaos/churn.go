package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/internal/testbed"
)

// The judged clients write little, so that their histories stay short. The churn writer overwrites
// a few large values and compacts. At 100 KiB a second, its keyspace is snapshotted, flushed,
// garbage-collected and rewritten every few seconds, and the log fills a file in minutes.
const (
	churnName     = "churn"
	churnKeys     = 4
	churnBytes    = 25 << 10
	churnInterval = 250 * time.Millisecond
	churnCompact  = 8 // puts between compactions
)

// churnWriter keeps the nodes' storage busy. It pauses while quiet is set.
type churnWriter struct{ quiet atomic.Bool }

// startChurn creates the churn keyspace, and writes to it in the background until ctx ends. After
// an error the writer goes on at the next node.
func (r *run) startChurn(ctx context.Context) error {
	if err := r.retryCommand(ctx, "keyspace", "create", churnName); err != nil {
		return err
	}
	r.background.Go(func() {
		for turn := 0; testbed.Sleep(ctx, churnInterval/5); turn++ {
			members := r.cluster.Members()
			// Faults make writes fail, and no judge depends on any of them.
			_ = r.churn.write(ctx, members[turn%len(members)])
		}
	})
	return nil
}

// write puts random values through node n until a request fails or ctx ends.
func (w *churnWriter) write(ctx context.Context, n *cluster.Node) error {
	conn, err := n.Dial(churnName)
	if err != nil {
		return err
	}
	defer conn.Close()

	kv := pb.NewKVClient(conn)
	value := make([]byte, churnBytes)
	put := func(i int) error {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, _ = rand.Read(value) // never fails
		response, err := kv.Put(ctx, &pb.PutRequest{Key: fmt.Append(nil, i%churnKeys), Value: value})
		if err == nil && response.Header.Revision%churnCompact == 0 {
			_, err = kv.Compact(ctx, &pb.CompactionRequest{Revision: response.Header.Revision})
		}
		return err
	}
	for i := 0; err == nil; i++ {
		if !w.quiet.Load() {
			err = put(i)
		}
		if !testbed.Sleep(ctx, churnInterval) {
			break
		}
	}
	return err
}
