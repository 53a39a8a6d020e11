package multiraft

import (
	"bytes"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
)

// withBadDisk runs f on a follower whose disk has just missed a write because it hangs or is full.
// Then it checks that the node recovers.
func withBadDisk(t *testing.T, f func(t *testing.T, leader, impaired *node, hung bool)) {
	for name, hung := range map[string]bool{"hung": true, "full": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := startCluster(t, 3, 1)
				defer c.killAll()
				leader := c.leader(1)
				impaired, gate := c.other(leader), make(chan struct{})
				impaired.log.onCommit(func([]wire.LogUpdate) error {
					if hung {
						<-gate
					}
					return wire.ErrNoSpace
				})
				func() {
					defer close(gate)
					mustPropose(t, leader.engine, 1, "missed")
					f(t, leader, impaired, hung)
				}()
				impaired.log.onCommit(nil)
				time.Sleep(time.Second)
				if err := errors.Join(impaired.engine.Alive(), impaired.engine.DiskErr()); err != nil {
					t.Errorf("after the disk is back: %v", err)
				}
			})
		})
	}
}

func TestBadDiskReadsGoToTheLeader(t *testing.T) {
	withBadDisk(t, func(t *testing.T, leader, impaired *node, _ bool) {
		want, _ := leader.engine.Query(timeoutCtx(time.Second), 1, nil)
		// The first read waits before the disk is known to hang. The second one does not wait
		// at all.
		for _, limit := range []time.Duration{2 * time.Second, 50 * time.Millisecond} {
			got, err := impaired.engine.Query(timeoutCtx(limit), 1, nil)
			if err != nil || !bytes.Equal(got, want) {
				t.Errorf("within %v: %q, %v; want %q", limit, got, err, want)
			}
		}
		_, err := leader.engine.QueryAt(timeoutCtx(time.Second), impaired.id, 1, nil)
		w, ok := errors.AsType[*wire.Error](err)
		if !ok || w.Code != wire.CodeNotLeader || w.Leader != leader.id {
			t.Errorf("a forwarded read is not sent to the leader: %v", err)
		}
	})
}

func TestBadDiskReadEndsIfTheLeaderRefuses(t *testing.T) {
	withBadDisk(t, func(t *testing.T, leader, impaired *node, _ bool) {
		capacity := int64(leader.engine.cfg.NodeBytes)
		leader.engine.bytes.Add(capacity)
		defer leader.engine.bytes.Add(-capacity)
		_, err := impaired.engine.Query(timeoutCtx(time.Minute), 1, nil)
		wantCode(t, err, wire.CodeStorage)
	})
}

func TestBadDiskIsReported(t *testing.T) {
	withBadDisk(t, func(t *testing.T, leader, impaired *node, hung bool) {
		time.Sleep(2 * time.Second)
		if disk, alive := impaired.engine.DiskErr(), impaired.engine.Alive(); disk == nil || alive != nil {
			t.Errorf("after 2 s: disk %v, alive %v", disk, alive)
		}
		time.Sleep(2 * time.Second)
		if err := impaired.engine.Alive(); (err != nil) != hung {
			t.Errorf("after 4 s: alive %v", err)
		}
		if err := errors.Join(leader.engine.Alive(), leader.engine.DiskErr()); err != nil {
			t.Errorf("the leader: %v", err)
		}
	})
}

func TestBlockedWorkerIsNotAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, 1)
		e, gate := c.leader(1).engine, make(chan struct{})
		defer close(gate)
		e.workers[0].inbox.enqueueTask(func(*worker) { <-gate })
		time.Sleep(4 * time.Second)
		if e.Alive() == nil {
			t.Error("alive with a worker that takes no turn")
		}
	})
}
