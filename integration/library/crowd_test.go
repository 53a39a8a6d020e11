//go:build integration && long

package library_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"os"
	"regexp"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/format/level"
	"flotilla/internal/util/syncutil"
)

const (
	crowdGroup        = flotilla.GroupID(1)
	crowdCommandBytes = 4 << 20
	crowdSize         = 128
	// crowdSmallWriters is how many goroutines propose small commands beside the large ones.
	crowdSmallWriters = 4
)

// crowdCounter is a machine that counts its large commands, and keeps none of them.
type crowdCounter struct{ count uint64 }

func (m *crowdCounter) Apply(batch []flotilla.Command) ([][]byte, error) {
	for _, command := range batch {
		if len(command.Data) == crowdCommandBytes {
			m.count++
		}
	}
	return nil, nil
}

func (m *crowdCounter) Query([]byte) ([]byte, error) {
	return binary.BigEndian.AppendUint64(nil, m.count), nil
}

func (m *crowdCounter) Freeze() (flotilla.Frozen, error) {
	state, err := m.Query(nil)
	return frozenCount{bytes.NewReader(state)}, err
}

func (m *crowdCounter) Restore(_ flotilla.Index, state io.Reader) error {
	return binary.Read(state, binary.BigEndian, &m.count)
}

type frozenCount struct{ io.WriterTo }

func (frozenCount) Close() error { return nil }

// entrance is one of the methods that propose a command.
type entrance struct {
	name    string
	propose func(*flotilla.Group, context.Context, []byte) (flotilla.Result, error)
	// mayRefuse says that the method fails with CodeOverloaded if too many bytes wait.
	mayRefuse bool
}

var entrances = []entrance{
	{"Propose", (*flotilla.Group).Propose, true},
	{"ProposeWait", (*flotilla.Group).ProposeWait, false},
	{"ProposeAsync", func(g *flotilla.Group, ctx context.Context, data []byte) (flotilla.Result, error) {
		return g.ProposeAsync(ctx, data).Result()
	}, true},
}

// insist has data applied. After a refusal that the method may give, it tries again as a caller
// would. What those tries allocate counts too.
func (e entrance) insist(ctx context.Context, g *flotilla.Group, data []byte) error {
	for {
		_, err := e.propose(g, ctx, data)
		refused := e.mayRefuse && flotilla.CodeOf(err) == flotilla.CodeOverloaded
		if !refused || syncutil.Sleep(ctx, 100*time.Millisecond) != nil {
			return err
		}
	}
}

// Half a gibibyte of commands is proposed at once. All four nodes share the cap, so each has far
// less than it.
func TestLargeCommandsWaitTheirTurnUnderAMemoryCap(t *testing.T) {
	for _, role := range []string{"leader", "follower", "without_replica"} {
		for _, e := range entrances {
			t.Run(role+"/"+e.name, func(t *testing.T) {
				underMemoryCap(t, 1<<30, func() { testCrowd(t, role, e) })
			})
		}
	}
}

func testCrowd(t *testing.T, role string, e entrance) {
	c := newCluster(t, 4)
	c.change = func(cfg *flotilla.Config) {
		cfg.Groups = 1
		cfg.Replication = 3
		// A busy machine must not depose the leader, which would change the node's role.
		cfg.Heartbeat, cfg.ElectionTimeout = 300*time.Millisecond, 3*time.Second
		cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &crowdCounter{} }
	}
	c.openAll()
	host := c.awaitRoles()[role]
	g := host.Group(crowdGroup)

	const loneCommands = 8
	alone := allocatedPerCommand(t, g, e, 1, loneCommands)
	crowded := allocatedPerCommand(t, g, e, crowdSize, 1)
	t.Logf("a command allocates %d MiB alone, and %d MiB among %d; %s",
		alone>>20, crowded>>20, crowdSize, peakMemory(t))
	if crowded > 2*alone {
		t.Error("that is more than twice as much")
	}
	if applied := sum(t, host, crowdGroup); applied != loneCommands+crowdSize {
		t.Errorf("%d large commands were applied, want %d", applied, loneCommands+crowdSize)
	}
}

// awaitRoles returns a node for each role, once the cluster has the top upgrade level and
// crowdGroup has the leader that it will keep.
func (c *testCluster) awaitRoles() map[string]*flotilla.Host {
	roles := map[string]*flotilla.Host{}
	often.For(time.Minute).Until(c.t, "the group has settled", func() bool {
		clear(roles)
		for id, h := range c.hosts {
			planned, _ := h.View().FindGroup(crowdGroup)
			leads := func(g flotilla.GroupStatus) bool { return g.ID == crowdGroup && g.Leader == id }
			switch {
			case h.View().Level() < level.Top || planned.Leader == 0:
			case !slices.Contains(planned.Voters, id):
				roles["without_replica"] = h
			case id != planned.Leader:
				roles["follower"] = h
			case slices.ContainsFunc(h.Replicas(), leads):
				roles["leader"] = h
			}
		}
		return len(roles) == 3
	})
	return roles
}

// allocatedPerCommand has some goroutines propose large commands, beside small ones. It returns
// the bytes that all nodes have allocated for each large command.
func allocatedPerCommand(t *testing.T, g *flotilla.Group, e entrance, goroutines, each int) uint64 {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	command := bytes.Repeat([]byte("x"), crowdCommandBytes)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)

	var large, small sync.WaitGroup
	var largeEnded atomic.Bool
	for range goroutines {
		large.Go(func() {
			for range each {
				if err := e.insist(ctx, g, command); err != nil {
					t.Errorf("a large command: %v", err)
				}
			}
		})
	}
	for range crowdSmallWriters {
		small.Go(func() {
			for {
				if err := e.insist(ctx, g, []byte("small")); err != nil {
					t.Errorf("a small command: %v", err)
					return
				}
				if largeEnded.Load() || syncutil.Sleep(ctx, 20*time.Millisecond) != nil {
					return
				}
			}
		})
	}
	large.Wait()
	largeEnded.Store(true)
	small.Wait()

	runtime.ReadMemStats(&after)
	return (after.TotalAlloc - before.TotalAlloc) / uint64(goroutines*each)
}

// peakMemory returns the kernel's line on the largest resident size of this process.
func peakMemory(t *testing.T) []byte {
	status, err := os.ReadFile("/proc/self/status")
	check(t, err)
	return regexp.MustCompile(`VmHWM:.*`).Find(status)
}
