package recovery_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/integration/clustertest"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/recovery"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/kv"
	"flotilla/raft/wire"
)

type nodes = []flotilla.NodeID

type idle struct{}

func (idle) Apply(batch []flotilla.Command) ([][]byte, error) { return make([][]byte, len(batch)), nil }
func (idle) Query([]byte) ([]byte, error)                     { return nil, nil }

func start(t *testing.T, n, groups int) (*clustertest.Cluster, context.Context) {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	return clustertest.Start(t, n, flotilla.Config{
		Groups: groups, Heartbeat: 200 * time.Millisecond, ElectionTimeout: time.Second,
		NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return idle{} },
	}), ctx
}

var check = testenv.Must

var eventually = poll.Every(100 * time.Millisecond).For(time.Minute).Until

// The lost majority has gone on alone, with later terms, epochs and groups. It returns when the
// recovery was interrupted after its first step and the survivor has restarted, and when all
// is over.
func TestLostMajorityStaysOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := start(t, 3, 1)
		gone := nodes{1, 2}
		c.Kill(3)
		leader := c.Leader(0)
		lostGroup, err := c.Node(leader).Admin().CreateGroup(ctx, "", nil)
		check(t, err)
		check(t, c.Node(leader).Admin().TransferLeader(ctx, 0, 3-leader))
		time.Sleep(time.Second)
		lost := c.Node(1).View()
		c.Kill(1)
		c.Kill(2)
		c.Restart(3)
		restartLostNodes := func() {
			before := c.Node(3).Epoch()
			c.Restart(1)
			c.Restart(2)
			for _, id := range gone {
				eventually(t, "a lost node stops", func() bool {
					return errors.Is(c.Node(id).Err(), flotilla.ErrRemoved)
				})
				if err := c.Node(id).Err(); !strings.Contains(err.Error(), "was recovered without") {
					t.Errorf("node %d stops with: %v", id, err)
				}
				c.Kill(id)
				check(t, os.Remove(filepath.Join(c.Dir(id), "split"))) // so that it asks again
			}

			_, found := c.Node(3).View().FindGroup(lostGroup)
			if found || c.Node(3).Epoch() != before || c.Node(3).Administrable() != nil {
				t.Fatal("the survivor has heard the lost nodes")
			}
		}
		_, err = recovery.Run(ctx, neverLeads{c.Node(3)}, ops.LostNodes{Nodes: gone})
		if err == nil || !strings.Contains(err.Error(), "has begun") {
			t.Fatalf("an interrupted recovery: %v", err)
		}

		c.Kill(3)
		c.Restart(3)
		restartLostNodes()

		sum, err := recovery.Run(ctx, c.Node(3), ops.LostNodes{Nodes: gone})
		check(t, err)
		if !sum.Done || sum.KeptUpTo >= lost.Applied || len(sum.WithoutQuorum) != 1 ||
			!slices.Equal(sum.WithoutQuorum[0].Survivors, nodes{3}) {
			t.Errorf("summary %+v; the lost nodes were at entry %d", sum, lost.Applied)
		}

		restartLostNodes()
		c.Kill(3)
		// a disk that is newer than the recovery has only the catalog
		check(t, os.Remove(filepath.Join(c.Dir(3), "gone")))
		c.Restart(3)
		c.WaitReady(3)
		time.Sleep(3 * time.Second) // the new term raises the epoch
		restartLostNodes()
		id, err := c.Node(3).Admin().CreateGroup(ctx, "", nil)
		check(t, err)
		if v := c.Node(3).View(); id <= lostGroup || v.Epoch <= lost.Epoch || v.EpochTerm <= lost.EpochTerm {
			t.Errorf("group %d, epoch %d, term %d; the lost nodes had %d, %d, %d",
				id, v.Epoch, v.EpochTerm, lostGroup, lost.Epoch, lost.EpochTerm)
		}
		c.WaitReady(c.Join())
	})
}

// neverLeads ends a recovery before its election.
type neverLeads struct{ *flotilla.Host }

func (n neverLeads) Call(ctx context.Context, to wire.NodeID, service string, request []byte) ([]byte, error) {
	if strings.HasSuffix(service, ".lead") {
		return nil, &wire.Error{Code: wire.CodeUnsafe}
	}
	return n.Host.Call(ctx, to, service, request)
}

// All five voters are lost, and both learners run the recovery at once. Later one of the two is
// lost as well.
func TestLearnersRecoverTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := start(t, 7, 1)
		meta, _ := c.Node(1).View().FindGroup(0)
		gone, left := meta.Members.Voters, meta.Members.Learners
		for _, id := range gone {
			c.Kill(id)
		}

		var both sync.WaitGroup
		for _, id := range left {
			at := c.Node(id)
			both.Go(func() {
				if _, err := recovery.Run(ctx, at, ops.LostNodes{Nodes: gone}); err != nil {
					t.Errorf("at node %d: %v", id, err)
				}
			})
		}

		both.Wait()
		at := c.Node(left[1])
		first := at.View()
		if meta, _ := first.FindGroup(0); !slices.Equal(meta.Members.Voters, left) {
			t.Fatalf("group 0 has the voters %v, want %v", meta.Members.Voters, left)
		}

		again, err := recovery.Run(ctx, at, ops.LostNodes{Nodes: gone})
		if err != nil || !again.Done || at.Epoch() != first.Epoch {
			t.Errorf("a repetition: %+v, %v; the epoch was %d", again, err, first.Epoch)
		}

		c.Kill(left[0])
		second, err := recovery.Run(ctx, at, ops.LostNodes{Nodes: left[:1]})
		if err != nil || second.FirstFree <= first.Recovery().FirstFree || second.KeptUpTo < first.Applied {
			t.Errorf("the second recovery: %+v, %v; the first was %+v", second, err, first.Recovery())
		}
	})
}

// The survivor has the last acknowledged write in its log, but is killed before it can learn that
// the write is committed.
func TestGroupOfKVIsRecoveredInPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := testenv.Context(t, 3*time.Minute)
		c := clustertest.Start(t, 3, flotilla.Config{
			Groups: 2, Heartbeat: 200 * time.Millisecond, ElectionTimeout: time.Second,
			NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return kv.New() },
		})
		leader := c.Leader(1)
		left := leader%3 + 1
		other := 6 - leader - left
		if plan, err := groupsAt(c.Node(left)).PlanOne(ctx, 1); err != nil || !plan.Done {
			t.Fatalf("a healthy group has the plan %+v, %v", plan, err)
		}

		c.Kill(other)
		put := kv.AppendCommand(nil, &kv.Command{Op: kv.OpPut, Key: []byte("a"), Value: []byte("1")})
		// A replica with an empty log is not set aside, so group 2 gets a write as well.
		eventually(t, "group 2 takes a write", func() bool {
			_, err := c.Node(leader).Group(2).Propose(ctx, put)
			return err == nil
		})
		_, err := c.Node(leader).Group(1).Propose(ctx, put)
		check(t, err)
		c.Kill(left)
		c.Kill(leader)
		c.Restart(left)
		at := c.Node(left)
		if plan, err := groupsAt(at).PlanOne(ctx, 1); err == nil {
			t.Fatalf("nodes that are only down are given up: %+v", plan)
		}

		_, err = recovery.Run(ctx, at, ops.LostNodes{Nodes: nodes{leader, other}})
		check(t, err)

		check(t, recoverInPlace(ctx, groupsAt(at), 1))
		successor, err := at.Admin().ForceReplaceGroup(ctx, 2)
		check(t, err)
		lists, _ := filepath.Glob(filepath.Join(c.Dir(left), "aside", "*", "passed-over"))
		if len(lists) != 1 {
			t.Errorf("the replaced group is set aside in %v, want one folder", lists)
		}
		old, _ := at.View().FindGroup(2)
		if !old.Deleted || at.Routing().Shards[0] != 1 || at.Routing().Shards[1] != successor {
			t.Errorf("group 2 is %+v, and the shards begin with %v", old, at.Routing().Shards[:2])
		}

		joined := c.Join()
		eventually(t, "both groups grow again", func() bool {
			kept, _ := at.View().FindGroup(1)
			made, _ := at.View().FindGroup(successor)
			return kept.Members.IsVoter(joined) && made.Members.IsVoter(joined)
		})
		eventually(t, "the new node has the write", func() bool {
			answer, _ := c.Node(joined).Group(1).QueryStale(ctx, kv.AppendGet(nil, []byte("a")))
			_, found, _ := kv.DecodeValue(answer)
			return found
		})
	})
}

// Two of five replicas survive, and the node that directs the recovery has missed the last write.
func TestGroupIsRecoveredFromTheFurthestOfItsSurvivors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := testenv.Context(t, 3*time.Minute)
		c := clustertest.Start(t, 5, flotilla.Config{
			Groups: 1, Replication: 5, Heartbeat: 200 * time.Millisecond, ElectionTimeout: time.Second,
			NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return kv.New() },
		})
		put := func(at flotilla.NodeID, key string) {
			eventually(t, "a write of the key "+key, func() bool {
				_, err := c.Node(at).Group(1).Propose(ctx, kv.AppendCommand(nil, &kv.Command{
					Op:  kv.OpPut,
					Key: []byte(key),
				}))
				return err == nil
			})
		}
		const behind, ahead = 4, 5
		gone := nodes{1, 2, 3}
		put(behind, "early")
		c.Kill(behind)
		c.Kill(3) // the next write now needs the node that is ahead
		put(1, "late")
		for _, id := range c.Running() {
			c.Kill(id)
		}

		c.Restart(behind)
		c.Restart(ahead)
		at := c.Node(behind)
		eventually(t, "group 0 is recovered", func() bool {
			_, err := recovery.Run(ctx, at, ops.LostNodes{Nodes: gone})
			return err == nil
		})
		plan, err := groupsAt(at).PlanOne(ctx, 1)
		if err != nil || plan.Source != ahead || !slices.Equal(plan.Survivors, nodes{behind, ahead}) {
			t.Fatalf("the plan is %+v, %v", plan, err)
		}

		check(t, recoverInPlace(ctx, groupsAt(at), 1))
		// a restart ends the forced election, so the ordinary rules must do from here on
		for _, id := range plan.Survivors {
			c.Kill(id)
		}

		for _, id := range plan.Survivors {
			c.Restart(id)
		}
		put(behind, "new")
		for _, id := range plan.Survivors {
			for _, key := range []string{"early", "late", "new"} {
				eventually(t, "each survivor has the key "+key, func() bool {
					answer, _ := c.Node(id).Group(1).QueryStale(ctx, kv.AppendGet(nil, []byte(key)))
					_, found, _ := kv.DecodeValue(answer)
					return found
				})
			}
		}
	})
}

func groupsAt(h *flotilla.Host) recovery.Groups {
	return recovery.Groups{At: h}
}

// recoverInPlace recovers one group from its survivors, whatever the backup has.
func recoverInPlace(ctx context.Context, gs recovery.Groups, id flotilla.GroupID) error {
	reply, err := gs.Recover(ctx, ops.LostGroups{Groups: []flotilla.GroupID{id}, WithoutBackup: true})
	if err == nil && !reply.Groups[0].Done {
		err = fmt.Errorf("group %d is not back: %s", id, reply.Groups[0].Problem)
	}
	return err
}
