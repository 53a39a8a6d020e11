//go:build integration

package library_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"flotilla"
)

// savedCounter is a counter with snapshots.
type savedCounter struct{ counter }

type savedSum struct{ *bytes.Reader }

func (savedSum) Close() error { return nil }

func (c *savedCounter) Freeze() (flotilla.Frozen, error) {
	state, err := c.Query(nil)
	return savedSum{bytes.NewReader(state)}, err
}

func (c *savedCounter) Restore(_ flotilla.Index, r io.Reader) error {
	state, err := io.ReadAll(r)
	if err == nil {
		c.sum = binary.BigEndian.Uint64(state)
	}
	return err
}

func newSavedCounter(flotilla.GroupID) flotilla.StateMachine { return &savedCounter{} }

type panicsInApplied struct{ savedCounter }

func (*panicsInApplied) Applied() flotilla.Index { panic("no index") }

type panickingWriter struct{}

func (panickingWriter) Write([]byte) (int, error) { panic("no log") }

func TestConfigIsDetachedFromTheCaller(t *testing.T) {
	home, away := t.TempDir(), t.TempDir()
	t.Chdir(home)
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		bundle, err := c.CA.IssueNode("test", 1, nil, time.Hour)
		check(t, err)
		check(t, bundle.WriteDir("tls"))
		kinds := map[string]flotilla.Kind{"saved": {New: newSavedCounter}}
		c.change = func(cfg *flotilla.Config) {
			cfg.Dir, cfg.TLSDir, cfg.TLS, cfg.Kinds = "data", "tls", nil, kinds
			cfg.Logger = slog.New(slog.NewTextHandler(panickingWriter{}, nil))
		}
		c.openAll()
		check(t, os.Chdir(away))
		clear(kinds)
		h := c.hosts[1]
		check(t, h.TLS().Reload())
		id, err := h.Admin().CreateGroup(t.Context(), "saved", nil)
		check(t, err)
		add(t, h, id, 1)
		_, err = h.Group(id).Snapshot(t.Context())
		check(t, err)
		if strays, _ := os.ReadDir(away); len(strays) > 0 {
			t.Errorf("written to the new working directory: %v", strays)
		}
	})
}

// Programs may write a Kind without keys, so it must keep exactly these fields.
var _ struct {
	New func(flotilla.GroupID) flotilla.StateMachine
	Vet func([]byte) error
} = flotilla.Kind{}

func TestProgramWithoutAMachineKeepsTheData(t *testing.T) {
	type machine = flotilla.StateMachine
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		start := func(name string, k flotilla.Kind) *flotilla.Host {
			c.closeAll()
			c.change = func(cfg *flotilla.Config) {
				cfg.Kinds = map[string]flotilla.Kind{name: k}
				cfg.OpenKind = func(kind string, _ flotilla.GroupID) (machine, error) {
					return nil, errors.New("no " + kind)
				}
			}
			c.openAll()
			return c.hosts[1]
		}
		right := flotilla.Kind{New: newSavedCounter}
		h := start("saved", right)
		id, err := h.Admin().CreateGroup(t.Context(), "saved", nil)
		check(t, err)
		result, err := propose(h, id, "7")
		check(t, err)
		if at, err := h.Group(id).Snapshot(t.Context()); err != nil || at < result.Index {
			t.Fatalf("snapshot at %d after a write at %d: %v", at, result.Index, err)
		}

		wantOut := func(h *flotilla.Host, reason string) {
			_, err := h.Group(id).Query(t.Context(), nil)
			if flotilla.CodeOf(err) != flotilla.CodeQuarantined || !strings.Contains(err.Error(), reason) {
				t.Errorf("%s: %v", reason, err)
			}
			add(t, h, 1, 1)
		}
		wantOut(start("other", right), "Config.Kinds")
		for reason, k := range map[string]flotilla.Kind{
			"boom": {New: func(flotilla.GroupID) machine { panic("boom") }},
			"Goexit": {New: func(flotilla.GroupID) machine {
				runtime.Goexit()
				return nil
			}},
			"returned nil": {New: func(flotilla.GroupID) machine { return nil }},
			"no index":     {New: func(flotilla.GroupID) machine { return &panicsInApplied{} }},
			"no saved":     {},
		} {
			wantOut(start("saved", k), reason)
		}
		if got := sum(t, start("saved", right), id); got != 7 {
			t.Errorf("the right program finds %d", got)
		}
	})
}

// The group has a leader, a follower and a node without a replica.
func TestNewGroupFromEveryNode(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		time.Sleep(5 * time.Second) // leaderships settle
		id, err := c.hosts[1].Admin().CreateGroup(ctx, "", []flotilla.NodeID{1, 2})
		check(t, err)
		for _, n := range []flotilla.NodeID{3, 2, 1} {
			_, err := c.hosts[n].Group(id).Propose(ctx, []byte("0"))
			if flotilla.CodeOf(err) == flotilla.CodeUnknownGroup {
				t.Errorf("node %d: %v", n, err)
			}
		}

		for _, n := range []flotilla.NodeID{3, 2, 1} {
			g := c.hosts[n].Group(id)
			leader, err := g.WaitLeader(ctx)
			if err != nil || leader != 1 && leader != 2 {
				t.Fatalf("node %d: leader %d, %v", n, leader, err)
			}

			var proposals []*flotilla.Proposal
			var buffer []byte
			for i := range 20 {
				buffer = fmt.Append(buffer[:0], i+1)
				proposals = append(proposals, g.ProposeAsync(ctx, buffer))
			}

			var last []byte
			for _, p := range proposals {
				<-p.Done()
				r, err := p.Result()
				check(t, err)
				if n == leader && bytes.Compare(r.Value, last) <= 0 {
					t.Errorf("out of order at the leader: %x after %x", r.Value, last)
				}
				last = r.Value
			}
		}

		if got := sum(t, c.hosts[3], id); got != 3*210 {
			t.Errorf("the sum is %d", got)
		}
		_, err = c.hosts[3].Group(id + 1).WaitLeader(ctx)
		if flotilla.CodeOf(err) != flotilla.CodeUnknownGroup {
			t.Errorf("a group that does not exist: %v", err)
		}
		id, err = c.hosts[1].Admin().CreateGroup(ctx, "", nil)
		check(t, err)
		check(t, c.hosts[2].Group(id).Wait(ctx, 1))
	})
}

// persistentCounter is a counter that outlives its node, as one on a disk does.
type persistentCounter struct {
	counter
	applied  flotilla.Index
	restored int
}

var _ flotilla.Durable = (*persistentCounter)(nil)

func (k *persistentCounter) Apply(batch []flotilla.Command) ([][]byte, error) {
	k.applied = batch[len(batch)-1].Index
	return k.counter.Apply(batch)
}

func (k *persistentCounter) Applied() flotilla.Index { return k.applied }

func (k *persistentCounter) Freeze() (flotilla.Frozen, error) { return frozenSum(k.sum), nil }

func (k *persistentCounter) Restore(at flotilla.Index, state io.Reader) error {
	raw, err := io.ReadAll(state)
	if err != nil {
		return err
	}
	k.sum, k.applied = binary.BigEndian.Uint64(raw), at
	k.restored++
	return nil
}

type frozenSum uint64

func (f frozenSum) WriteTo(w io.Writer) (int64, error) {
	n, err := w.Write(binary.BigEndian.AppendUint64(nil, uint64(f)))
	return int64(n), err
}

func (f frozenSum) Close() error { return nil }

// TestDurableResumesAtItsAppliedIndex: a machine that keeps its state gets at a start the commands
// that it lacks, and no more; one that has lost the end of its state gets that again; one that has
// lost all of it gets a snapshot.
func TestDurableResumesAtItsAppliedIndex(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		machines := map[flotilla.GroupID]*persistentCounter{1: {}, 2: {}}
		c.change = func(cfg *flotilla.Config) {
			cfg.SnapshotThreshold = 4 << 10
			cfg.NewMachine = func(g flotilla.GroupID) flotilla.StateMachine { return machines[g] }
		}
		c.openAll()
		add(t, c.hosts[1], 1, 5)
		add(t, c.hosts[1], 2, 1)
		early := *machines[1]
		if got := add(t, c.hosts[1], 1, 2); got != 7 {
			t.Fatalf("the sum is %d", got)
		}

		c.close(1)
		c.open(1)
		c.awaitReady(1)
		if got := add(t, c.hosts[1], 1, 10); got != 17 {
			t.Errorf("after a restart the sum is %d, want 17: something was applied twice or not at all", got)
		}

		c.close(1)
		machines[1] = &early
		c.open(1)
		c.awaitReady(1)
		if got := add(t, c.hosts[1], 1, 100); got != 117 {
			t.Errorf("after a crash that took the end the sum is %d, want 117", got)
		}

		_, err := c.probes[1].MakeSnapshot(t.Context(), 1)
		check(t, err)
		want := uint64(117)
		for range 200 {
			want++
			if got := add(t, c.hosts[1], 1, 1); got != want {
				t.Fatalf("the sum is %d, want %d", got, want)
			}
		}

		c.close(1)
		machines[1] = &persistentCounter{}
		c.open(1)
		c.awaitReady(1)
		if got := add(t, c.hosts[1], 1, 1); got != want+1 {
			t.Errorf("after the rebuild the machine's sum is %d, want %d", got, want+1)
		}
		if machines[1].restored != 1 || early.restored != 0 {
			t.Errorf("restored %d times, and %d times one that only lacked the end",
				machines[1].restored, early.restored)
		}
	})
}

func (k *persistentCounter) Close() error {
	*k = persistentCounter{}
	return nil
}

// tolerantCounter is a counter that refuses what it cannot read in the result, where its caller
// sees it.
type tolerantCounter struct{ counter }

func (m *tolerantCounter) Apply(batch []flotilla.Command) ([][]byte, error) {
	results := make([][]byte, len(batch))
	for i := range batch {
		one, err := m.counter.Apply(batch[i : i+1])
		if err != nil {
			results[i] = []byte(err.Error())
			continue
		}
		results[i] = one[0]
	}
	return results, nil
}

// TestCorrectedMachineRecovers: one command that the machine fails on takes its group out of
// service, also after a restart; a corrected machine gets the whole log again, and the group is
// back with all that was acknowledged.
func TestCorrectedMachineRecovers(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		add(t, c.hosts[1], 1, 5)
		if r, err := propose(c.hosts[1], 1, "nonsense"); flotilla.CodeOf(err) != flotilla.CodeUnknownOutcome {
			t.Fatalf("nonsense in the log: %+v, %v; want an unknown outcome, as it may yet be applied by a corrected machine",
				r, err)
		}

		c.awaitQuarantine(1)
		c.restart(func(*flotilla.Config) {})
		c.awaitQuarantine(1)
		add(t, c.hosts[1], 2, 1) // the other group has no part in it
		c.restart(func(cfg *flotilla.Config) {
			cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &tolerantCounter{} }
		})
		if got := add(t, c.hosts[2], 1, 2); got != 7 {
			t.Errorf("after the correction the sum is %d, want 7", got)
		}

		r, err := propose(c.hosts[1], 1, "more nonsense")
		if err != nil || len(r.Value) == len(binary.BigEndian.AppendUint64(nil, 0)) {
			t.Errorf("nonsense: %q, %v; want its refusal as the result", r.Value, err)
		}
	})
}

// restart closes all nodes and opens them with a change of their Config.
func (c *testCluster) restart(change func(*flotilla.Config)) {
	c.t.Helper()
	for id := range c.Addrs {
		c.close(id)
	}
	c.change = change
	c.openAll()
}

// awaitQuarantine waits until the replicas of a group are out of service on so many nodes that it
// has no majority: a node that never learned that the command is committed has not applied it.
func (c *testCluster) awaitQuarantine(group flotilla.GroupID) {
	c.t.Helper()
	often.For(time.Minute).Must(c.t, func() error {
		out := 0
		for _, h := range c.hosts {
			if h.Status().Groups[group].Err != nil {
				out++
			}
		}
		if 2*out <= len(c.hosts) {
			return fmt.Errorf("group %d is out of service on %d nodes only", group, out)
		}
		return nil
	})
}
