package flotilla_test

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
		bundle, err := c.ca.IssueNode("test", 1, nil, time.Hour)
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
				cfg.OpenKind = func(kind string, _ flotilla.GroupID) (machine, error) { return nil, errors.New("no " + kind) }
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
			"boom":         {New: func(flotilla.GroupID) machine { panic("boom") }},
			"Goexit":       {New: func(flotilla.GroupID) machine { runtime.Goexit(); return nil }},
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
			if _, err := c.hosts[n].Group(id).Propose(ctx, []byte("0")); flotilla.CodeOf(err) == flotilla.CodeUnknownGroup {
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
		if _, err := c.hosts[3].Group(id + 1).WaitLeader(ctx); flotilla.CodeOf(err) != flotilla.CodeUnknownGroup {
			t.Errorf("a group that does not exist: %v", err)
		}
		id, err = c.hosts[1].Admin().CreateGroup(ctx, "", nil)
		check(t, err)
		check(t, c.hosts[2].Group(id).Wait(ctx, 1))
	})
}
