package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/judge"
	"flotilla/integration/chaos/schedule"
	"flotilla/integration/internal/testbed"
)

// This file has the fault that restores a keyspace in place, under a reader and a writer at every
// node. A restore happens at one moment, and the restored keyspace goes on at a higher revision. So
// a late write or a stale read of the old one shows as a revision that falls, by real time. No
// answer is excused.

const (
	// inPlaceName is the keyspace that is restored.
	inPlaceName = "in-place"
	// restoresInStep is how many restores one fault makes.
	restoresInStep = 3
	// A node that is slow to hear of a restore is so only for moments, so the clients ask often.
	inPlaceReadInterval, inPlaceWriteInterval = 10 * time.Millisecond, 30 * time.Millisecond
)

// prepareRestores creates the keyspace, if the run has the fault and no member of an old release.
func (r *run) prepareRestores(ctx context.Context) error {
	if !r.has(schedule.Restore) || r.oldVersion() != "" {
		return nil
	}
	return r.retryCommand(ctx, "keyspace", "create", inPlaceName)
}

// inPlaceClients are the clients of one fault.
type inPlaceClients struct {
	revisions *judge.Monotonic

	mu sync.Mutex
	// readFrom has the cluster id of each group that has answered a read.
	readFrom map[uint64]bool
}

// restoreInPlace is the fault. It demands a judged read before and after each restore, since the
// restores would otherwise pass without any client.
func (r *run) restoreInPlace(ctx context.Context, fault *activeFault) error {
	fault.afterStep = func(ctx context.Context) error {
		return r.eventually(ctx, judgeHealing, "the replaced keyspaces are deleted", func(ctx context.Context) error {
			_, err := r.deleteByPrefix(ctx, r.cluster, inPlaceName+"-")
			return errors.Join(err, r.restartDue())
		})
	}

	c := &inPlaceClients{
		revisions: r.board.NewMonotonic(judgeInPlace, "the revision of "+inPlaceName),
		readFrom:  map[uint64]bool{},
	}
	var clients sync.WaitGroup
	defer clients.Wait()
	asking, stop := context.WithCancel(ctx)
	defer stop()
	for _, n := range r.cluster.Members() {
		conn, err := n.Dial(inPlaceName)
		if err != nil {
			return err
		}
		context.AfterFunc(asking, func() { _ = conn.Close() })
		clients.Go(func() { c.keepReading(asking, n, pb.NewKVClient(conn)) })
		clients.Go(func() { c.keepWriting(asking, n, pb.NewKVClient(conn)) })
	}

	if err := r.awaitReadOfNewGroup(ctx, c, 0); err != nil {
		return err
	}
	for range restoresInStep {
		known := c.groupsRead()
		err := r.eventually(ctx, judgeInPlace, "a restore of "+inPlaceName, func(ctx context.Context) error {
			if err := r.restartDue(); err != nil {
				return err
			}
			return r.cluster.Command(ctx, r.cluster.Members(),
				"keyspace", "restore", inPlaceName, "--from", r.exportPath(), "--other-tenant", "--yes")
		})
		if err != nil {
			return err
		}
		if err := r.awaitReadOfNewGroup(ctx, c, known); err != nil {
			return err
		}
	}
	fault.detail = fmt.Sprintf("%d groups have answered reads", c.groupsRead())
	return nil
}

// awaitReadOfNewGroup waits until more than known groups have answered a read.
func (r *run) awaitReadOfNewGroup(ctx context.Context, c *inPlaceClients, known int) error {
	return r.eventually(ctx, judgeInPlace, "a read of "+inPlaceName+" is judged", func(context.Context) error {
		if c.groupsRead() > known {
			return nil
		}
		return errors.Join(errors.New("its present group has answered none"), r.restartDue())
	})
}

func (c *inPlaceClients) groupsRead() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.readFrom)
}

// keepReading reads at a node until ctx ends. A read has no timeout, so that a node which was paused
// finds one waiting.
func (c *inPlaceClients) keepReading(ctx context.Context, n *cluster.Node, kv pb.KVClient) {
	for testbed.Sleep(ctx, inPlaceReadInterval) {
		onResponse := c.revisions.BeginRequest(n.ID)
		response, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte("written")})
		if err != nil {
			continue
		}
		onResponse(response.Header.Revision, 0)
		c.mu.Lock()
		c.readFrom[response.Header.ClusterId] = true
		c.mu.Unlock()
	}
}

func (c *inPlaceClients) keepWriting(ctx context.Context, n *cluster.Node, kv pb.KVClient) {
	for testbed.Sleep(ctx, inPlaceWriteInterval) {
		onResponse := c.revisions.BeginRequest(n.ID)
		if response, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("written")}); err == nil {
			onResponse(response.Header.Revision, 1)
		}
	}
}
