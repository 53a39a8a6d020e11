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

// The judged clients write little, so that their histories stay short. The ballast overwrites a few large values and compacts.
// At 100 KiB a second, its keyspace is snapshotted, flushed, swept and rewritten every few seconds, and the log fills a file in minutes.
const (
	ballastName    = "ballast"
	ballastKeys    = 4
	ballastBytes   = 25 << 10
	ballastPause   = 250 * time.Millisecond
	ballastCompact = 8 // puts between compactions
)

type ballast struct{ quiet atomic.Bool }

// startBallast writes until ctx ends. After an error it goes on at the next node.
func (r *run) startBallast(ctx context.Context) error {
	if err := r.insist(ctx, "keyspace", "create", ballastName); err != nil {
		return err
	}
	r.background.Go(func() {
		for turn := 0; testbed.Sleep(ctx, ballastPause/5); turn++ {
			members := r.cluster.Members()
			_ = r.ballast.write(ctx, members[turn%len(members)]) // faults make it fail, and nothing depends on one write
		}
	})
	return nil
}

func (b *ballast) write(ctx context.Context, n *cluster.Node) error {
	conn, err := n.Dial(ballastName)
	if err != nil {
		return err
	}
	defer conn.Close()
	kv, value := pb.NewKVClient(conn), make([]byte, ballastBytes)
	put := func(i int) error {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, _ = rand.Read(value) // never fails
		answer, err := kv.Put(ctx, &pb.PutRequest{Key: fmt.Append(nil, i%ballastKeys), Value: value})
		if err == nil && answer.Header.Revision%ballastCompact == 0 {
			_, err = kv.Compact(ctx, &pb.CompactionRequest{Revision: answer.Header.Revision})
		}
		return err
	}
	for i := 0; err == nil; i++ {
		if !b.quiet.Load() {
			err = put(i)
		}
		if !testbed.Sleep(ctx, ballastPause) {
			break
		}
	}
	return err
}
