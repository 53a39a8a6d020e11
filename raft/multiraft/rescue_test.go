package multiraft

import (
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// The log grows after the call has returned, and before the worker gets to the rescue.
func TestRescueIsJudgedInTheStateInWhichItActs(t *testing.T) {
	for _, grows := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := startCluster(t, 3, 1)
			n := c.leader(1)
			e := n.engine
			mustPropose(t, e, 1, "x")
			planned, _ := e.GroupStatus(1)
			g, _ := e.group(1)

			called := make(chan struct{})
			g.w.inbox.enqueueTask(func(w *worker) {
				<-called
				if grows {
					w.withActiveCore(g, func(core *raft.Core) { _, _, _ = core.ProposeEmpty() })
				}
			})
			err := e.RescueIf(1, []wire.NodeID{n.id}, []byte("first"), func(now raft.Status) bool {
				return now.Last == planned.Applied && now.LastTerm == planned.Term
			})
			close(called)
			if err != nil {
				t.Fatal(err)
			}

			time.Sleep(time.Second)
			after, _ := e.GroupStatus(1)
			if rescued := after.Term > planned.Term; rescued == grows {
				t.Errorf("the log grows: %t, and the group is rescued: %t", grows, rescued)
			}
		})
	}
}
