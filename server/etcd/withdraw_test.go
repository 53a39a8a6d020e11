//go:build integration

package etcd_test

import (
	"bytes"
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/etcd/etcdtest"
)

const timedOut = "etcdserver: request timed out"

// lossyLocks is a cluster in which the test decides the outcome of the writes of lock keys at one
// node. That node has no replica. The embedded client uses the other node.
type lossyLocks struct {
	leaseClient
	lossy   leaseClient
	replica *etcdtest.Node
	group   *flotilla.Group
	// writes has the writes of lock keys that the lossy node has not proposed, but reported with an
	// unknown outcome.
	writes chan []byte
	// leaderless makes the lossy node refuse other commands. tries counts them, whether they are
	// refused or not.
	leaderless atomic.Bool
	tries      atomic.Int64
}

func startLossyLocks(t *testing.T) *lossyLocks {
	cluster := etcdtest.Simulate(t, etcdtest.Options{Nodes: 2, Host: func(c *flotilla.Config) { c.Replication = 1 }})
	leader := cluster.Leader("default")
	c := &lossyLocks{
		leaseClient: newLeaseClient(t, cluster, leader), lossy: newLeaseClient(t, cluster, 3-leader),
		replica: cluster.Node(leader), writes: make(chan []byte, 2),
	}
	c.group = c.replica.Host.Group(cluster.Create("default"))
	lossy := cluster.Node(3 - leader)
	lossy.Server.SetProposer(func(ctx context.Context, g *flotilla.Group, command []byte) (flotilla.Result, error) {
		if tag, _ := mvccwire.ReadClaimMark(command); len(tag.Key) > 0 {
			c.writes <- bytes.Clone(command)
			return flotilla.Result{}, &flotilla.Error{Code: flotilla.CodeUnknownOutcome}
		}
		c.tries.Add(1)
		if c.leaderless.Load() {
			return flotilla.Result{}, &flotilla.Error{Code: flotilla.CodeUnknownOutcome}
		}
		return lossy.Keyspaces.Propose(ctx, g, command)
	})
	c.grant(1, 3600)
	c.leaderless.Store(true)
	return c
}

// failedLock returns the write of a Lock with lease 1 whose client was told a timeout.
func (c *lossyLocks) failedLock() []byte {
	c.t.Helper()
	c.expect(timedOut, c.lossy.postAsync(c.t.Context(), "lock/lock", `{"name": "YQ==", "lease": 1}`))
	return <-c.writes
}

// recover lets the lossy node reach the leader, and waits for its second command, which shows that
// the first is dealt with.
func (c *lossyLocks) recover() {
	c.t.Helper()
	c.leaderless.Store(false)
	before := c.tries.Load()
	c.until("the withdrawal", func() (bool, error) { return c.tries.Load() >= before+2, nil })
}

func TestLockKeyOfUnknownOutcomeIsWithdrawn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startLossyLocks(t)
		first, second := c.failedLock(), c.failedLock()
		mustValue(c.group.Propose(t.Context(), second))
		mustValue(c.group.Propose(t.Context(), first))
		// Other locks come and go meanwhile, more than a replica remembers.
		for i := range 150 {
			name := bytes.Repeat(fmt.Appendf(nil, "%04d", i), 1000) // valid as base64
			key := c.expect("", c.postAsync(t.Context(), "lock/lock", `{"name": "%s", "lease": 1}`, name)).Key
			mustValue(c.DeleteRange(t.Context(), &pb.DeleteRangeRequest{Key: key}))
		}
		c.awaitKeys(1)
		c.leaderless.Store(false)
		c.awaitKeys(0)
	})
}

func TestLockWriteThatArrivesAfterItsWithdrawalIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startLossyLocks(t)
		late := c.failedLock()
		c.recover()
		if _, err := c.group.Propose(t.Context(), late); flotilla.CodeOf(err) != flotilla.CodeBadRequest {
			t.Fatalf("the late write of a request that was given up ends with %v", err)
		}
	})
}

func TestWithdrawalKeepsTheNextTry(t *testing.T) {
	for _, order := range []string{"lost", "before", "after"} {
		t.Run(order, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := startLossyLocks(t)
				write := c.failedLock()
				if order == "before" {
					mustValue(c.group.Propose(t.Context(), write))
				}
				c.expect("", c.postAsync(t.Context(), "lock/lock", `{"name": "YQ==", "lease": 1}`))
				if order == "after" {
					mustValue(c.group.Propose(t.Context(), write))
				}
				c.recover()
				c.recover()
				if mustValue(c.Range(t.Context(), everyKey())).Count != 1 {
					t.Fatal("the holder's key is gone, so the lock is free for a second holder")
				}
			})
		})
	}
}

func TestWithdrawalSurvivesALostLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := etcdtest.Simulate(t, etcdtest.Options{})
		c, node := newLeaseClient(t, cluster, 1), cluster.Node(1)
		var failures atomic.Int32
		node.Server.SetProposer(func(ctx context.Context, g *flotilla.Group, command []byte) (flotilla.Result, error) {
			if failures.Add(-1) >= 0 {
				return flotilla.Result{}, &flotilla.Error{Code: flotilla.CodeUnknownOutcome}
			}
			return node.Keyspaces.Propose(ctx, g, command)
		})
		c.expect("", c.lock(t.Context(), 1, 2))
		abandoned, leave := context.WithCancel(t.Context())
		c.lock(abandoned, 2, 3)
		failures.Store(3)
		leave()
		c.awaitKeys(1)
	})
}
