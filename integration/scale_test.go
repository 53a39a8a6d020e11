//go:build e2e && long

package integration

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/client"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/poll"
	"flotilla/raft/wire"
)

var (
	scaleGroups = flag.Int("scale-groups", 300, "data groups of TestScale")
	scaleIdle   = flag.Duration("scale-idle", time.Second, "how long TestScale watches the idle cluster")
	scaleStages = flag.String(
		"scale-stages",
		"idle,crash,restart,kill,join,save",
		"what TestScale does after creating the groups",
	)
)

const (
	keyedGroups  = 6 // created with the cluster; keys are routed to them
	creators     = 512
	scaleTimeout = 5 * time.Minute
)

// fleet is a cluster of many groups.
type fleet struct {
	*testCluster
	t *testing.T
}

// TestScale takes a cluster of many groups through creation, restarts and a join, and prints what
// each stage takes. It fails if a stage does not end.
func TestScale(t *testing.T) {
	if *scaleGroups < keyedGroups {
		t.Fatalf("-scale-groups must be at least %d", keyedGroups)
	}

	f := fleet{startCluster(t, "--groups", strconv.Itoa(keyedGroups), "--debug"), t}
	empty := f.memory()
	f.stage("create", f.create)
	f.stage("  then at rest", func() { f.await(1, isBalanced) })
	stages := map[string]func(){
		"idle":    func() { f.idle(empty) },
		"crash":   f.crash,
		"restart": f.restart,
		"kill":    f.kill,
		"join":    f.join,
		"save":    f.save,
	}
	for name := range strings.SplitSeq(*scaleStages, ",") {
		if stages[name] == nil {
			t.Fatalf("no stage %q", name)
		}
		stages[name]()
	}
}

// resume starts the nodes that are down.
func (f fleet) resume(stage string) {
	f.stage(stage, func() { f.startAll(f.t) })
	f.stage("  then at rest", func() { f.await(1, isBalanced) })
}

func (f fleet) crash() {
	f.Kill()
	f.resume("kill all, start until ready")
}

func (f fleet) restart() {
	f.stage("stop, one by one", func() {
		for _, id := range f.Running() {
			must(f.t, f.nodes[id-1].Stop(f.t.Context()))
		}
	})
	f.resume("start until ready")
}

func (f fleet) save() {
	f.stage("snapshot save", func() {
		_, err := f.Command("snapshot", "save", f.Path("saved"))
		must(f.t, err)
	})
}

func (f fleet) stage(name string, do func()) time.Duration {
	began, used := time.Now(), f.cpu()
	do()
	took := time.Since(began)
	fmt.Printf("%-28s %6.1f s  (%.1f s of processor in the running nodes)\n",
		name, took.Seconds(), max(f.cpu()-used, 0).Seconds())
	return took
}

func (f fleet) create() {
	c := f.dialAll(f.t).(kvStore).c
	ctx, cancel := context.WithCancelCause(f.t.Context())
	defer cancel(nil)
	var begun atomic.Int64
	var running sync.WaitGroup
	for range creators {
		running.Go(func() {
			for begun.Add(1) <= int64(*scaleGroups-keyedGroups) {
				if _, err := c.CreateGroup(ctx, "", nil); err != nil {
					cancel(err)
					return
				}
			}
		})
	}
	running.Wait()
	must(f.t, context.Cause(ctx))
}

// await polls node id until check returns nil, and returns that status. It pauses, because a status
// lists all groups.
func (f fleet) await(id int, check func(*client.Status) error) client.Status {
	f.t.Helper()
	var s client.Status
	poll.Every(250*time.Millisecond).Backoff(0.05, scaleTimeout).For(scaleTimeout).Must(f.t, func() error {
		body, err := f.Get(id, "/v1/status?local")
		if err != nil {
			return err
		}
		s = client.Status{}
		must(f.t, json.Unmarshal([]byte(body), &s))
		return check(&s)
	})
	return s
}

// isBalanced requires that all groups exist, none moves, and those of the answering node have their
// preferred leaders.
func isBalanced(s *client.Status) error {
	if len(s.Groups) != *scaleGroups+1 {
		return fmt.Errorf("%d groups", len(s.Groups))
	}
	for _, g := range s.Groups[1:] {
		if g.Moving || g.Preferred == wire.NoNode || slices.Contains(g.Voters, s.Node) && g.Leader != g.Preferred {
			return fmt.Errorf("not balanced: %+v", g)
		}
	}
	return nil
}

// sleepDelay is how long idle groups are given to go to sleep.
const sleepDelay = 4 * time.Second

func (f fleet) idle(empty int64) {
	time.Sleep(sleepDelay)
	used := f.cpu()
	time.Sleep(*scaleIdle)
	fmt.Printf("%-28s %6.1f %% of a core, %d MiB more than with %d groups\n", "idle, all nodes together",
		100*(f.cpu()-used).Seconds()/scaleIdle.Seconds(), (f.memory()-empty)>>20, keyedGroups)
}

// kill kills node 3 while a client writes to a group that another node leads.
func (f fleet) kill() {
	s, store := f.await(1, isBalanced), f.dial(f.t, f.Endpoints()[0])
	other := s.Groups[1]
	for _, g := range s.Groups[1 : keyedGroups+1] {
		if g.Leader != 3 {
			other = g
		}
	}

	key := f.probeKey(f.t, store, uint64(other.ID), "other")
	time.Sleep(sleepDelay)
	var stall time.Duration
	var writing sync.WaitGroup
	ctx, cancel := context.WithCancel(f.t.Context())
	defer cancel()

	writing.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
			began := time.Now()
			if _, err := store.Put(ctx, key, nil, nil); err != nil && ctx.Err() == nil {
				f.t.Error(err)
			}
			stall = max(stall, time.Since(began))
		}
	})
	f.Kill(3)
	f.stage("kill -9 until all are led", func() {
		f.await(1, func(s *client.Status) error {
			for _, g := range s.Groups {
				if g.Leader == wire.NoNode || g.Leader == 3 {
					return fmt.Errorf("not led: %+v", g)
				}
			}
			return nil
		})
	})
	cancel()
	writing.Wait()
	fmt.Printf("  it led %d groups; longest write to another group: %v\n",
		s.Nodes[2].Leads, stall.Round(time.Millisecond))
	f.resume("restart it until ready")
}

func (f fleet) join() {
	must(f.t, f.Prepare(testbed.Join))
	share := *scaleGroups * 3 / 4
	took := f.stage("fourth node has its share", func() {
		f.startNode(f.t, 4)
		f.await(4, func(s *client.Status) error {
			if s.Nodes[3].Replicas <= share {
				return fmt.Errorf("%d of %d replicas", s.Nodes[3].Replicas, share)
			}
			return nil
		})
	})
	fmt.Printf("  %d replicas, %.0f a second\n", share, float64(share)/took.Seconds())
	f.stage("  then at rest", func() { f.await(4, isBalanced) })
}

func (f fleet) memory() (sum int64) {
	for _, id := range f.Running() {
		sum += f.rss(f.t, id)
	}
	return sum
}

// cpu returns the processor time that the running nodes have used. See proc_pid_stat(5).
func (f fleet) cpu() (sum time.Duration) {
	for _, id := range f.Running() {
		raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", f.nodes[id-1].Pid()))
		must(f.t, err)
		for _, field := range strings.Fields(string(raw))[13:15] {
			ticks, err := strconv.Atoi(field)
			must(f.t, err)
			sum += time.Duration(ticks) * 10 * time.Millisecond
		}
	}
	return sum
}
