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
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"flotilla"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/courier"
)

// largeCounter is a counter whose state takes a while to be sent.
type largeCounter struct{ durableCounter }

func (c *largeCounter) Freeze() (flotilla.Frozen, error) {
	small, err := c.durableCounter.Freeze()
	if err != nil {
		return nil, err
	}
	sum, err := io.ReadAll(small.(frozenCounter))
	return frozenCounter{bytes.NewReader(append(sum, make([]byte, 1<<20)...))}, err
}

func (c *largeCounter) Restore(at flotilla.Index, state io.Reader) error {
	b, err := io.ReadAll(state)
	if err != nil || len(b) != 8+1<<20 {
		return errors.Join(err, errors.New("not a sum and what fills it up"))
	}
	return c.durableCounter.Restore(at, bytes.NewReader(b[:8]))
}

// lockedText is a log that is read while it is written.
type lockedText struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *lockedText) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *lockedText) count(part string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), part)
}

// A snapshot transfer appears in the status of both sides. Each side reports its start and its end
// once, to listeners and in its log.
func TestTransfersAreShown(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		logs := map[flotilla.NodeID]*lockedText{1: {}, 2: {}, 3: {}}
		c.change = func(cfg *flotilla.Config) {
			cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &largeCounter{} }
			cfg.Groups = 1
			cfg.SnapshotThreshold = 4 << 10
			cfg.SnapshotRate = 256 << 10
			cfg.SnapshotChunk = 4 << 10
			cfg.Logger = slog.New(slog.NewTextHandler(logs[cfg.NodeID], nil))
		}
		c.openAll()
		c.close(3)
		for range 500 {
			add(t, c.hosts[1], 1, 1)
		}

		eventually(t, "snapshots are made", func() bool {
			return c.hosts[1].Stats().Engine.SnapshotsMade > 0 && c.hosts[2].Stats().Engine.SnapshotsMade > 0
		})

		notified := map[flotilla.NodeID]*[]flotilla.Event{}
		var listeners sync.WaitGroup
		ctx, cancel := context.WithCancel(t.Context())
		receiver := c.open(3)
		for id, h := range c.hosts {
			events, seen := h.Events(ctx), &[]flotilla.Event{}
			notified[id] = seen
			listeners.Go(func() {
				for e := range events {
					switch e.(type) {
					case courier.TransferStarted, courier.TransferEnded:
						*seen = append(*seen, e)
					}
				}
			})
		}

		in := awaitTransfer(t, receiver)
		sender := c.hosts[in.Peer]
		out := awaitTransfer(t, sender)
		if in.Direction != courier.In || in.Group != 1 || in.Done >= in.Total || in.Total != 8+1<<20 ||
			time.Since(in.Since) > time.Minute {
			t.Errorf("the receiver shows %+v", in)
		}
		if out.Direction != courier.Out || out.Group != 1 || out.Peer != 3 || out.Index != in.Index ||
			out.Total != in.Total {
			t.Errorf("the sender shows %+v, the receiver %+v", out, in)
		}

		eventually(t, "node 3 has it", func() bool { return receiver.Stats().Engine.SnapshotsInstalled > 0 })
		eventually(t, "both are done", func() bool {
			return len(receiver.Status().Transfers)+len(sender.Status().Transfers) == 0
		})
		synctest.Wait()
		cancel()
		listeners.Wait()
		for id, peer := range map[flotilla.NodeID]flotilla.NodeID{3: in.Peer, in.Peer: 3} {
			d := map[bool]courier.Direction{true: courier.In, false: courier.Out}[id == 3]
			want := []flotilla.Event{
				courier.TransferStarted{Group: 1, Peer: peer, Direction: d, Index: in.Index, BytesTotal: in.Total},
				courier.TransferEnded{Group: 1, Peer: peer, Direction: d, Index: in.Index, BytesDone: in.Total, BytesTotal: in.Total},
			}
			diff := cmp.Diff(want, *notified[id], cmpopts.IgnoreFields(courier.TransferEnded{}, "Took"))
			if diff != "" {
				t.Errorf("node %d reports (-want +got):\n%s", id, diff)
			}

			line := fmt.Sprintf(`group=1 peer=%d direction=%s index=%d bytes_before=0 bytes_`, peer, d, in.Index)
			for _, line := range []string{
				`level=INFO msg="snapshots: transfer started" ` + line + "total=",
				`level=INFO msg="snapshots: transfer ended" ` + line + "done=",
			} {
				if n := logs[id].count(line); n != 1 {
					t.Errorf("node %d logs %s %d times", id, line, n)
				}
			}
			if n := logs[id].count("raft: snapshot sen"); n != 0 {
				t.Errorf("node %d logs orders to send beside what is sent", id)
			}
		}
	})
}

func awaitTransfer(t *testing.T, h *flotilla.Host) flotilla.Transfer {
	t.Helper()
	var found []flotilla.Transfer
	eventually(t, "some of a snapshot is through", func() bool {
		found = h.Status().Transfers
		return len(found) == 1 && found[0].Done > 0
	})
	return found[0]
}

// A node that was down while group 0's log was compacted gets topology, epoch and applied index in
// one snapshot, and serves.
func TestGroup0CatchesUpBySnapshot(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.SnapshotThreshold = 4 << 10 }
		c.openAll()
		c.makeMetaLeader(1, 1, 2, 3)
		c.close(3)
		for n := range flotilla.NodeID(100) {
			admin, host := c.hosts[1].Admin(), fmt.Sprintf("127.0.11.%d", n)
			check(t, admin.AddNode(t.Context(), 100+n, host+":7000"))
			check(t, admin.MoveNode(t.Context(), 100+n, host+":8000"))
		}

		c.makeMetaLeader(2, 1, 2) // the epoch rises
		if made := c.hosts[2].Stats().Engine.SnapshotsMade; made == 0 {
			t.Fatal("no snapshot was made: this test would show nothing")
		}

		h := c.open(3)
		select {
		case <-h.Ready():
		case <-h.Failed():
			t.Fatal(h.Err())
		case <-time.After(time.Minute):
			t.Fatalf("node 3 is not ready: %+v", h.Status().Groups[0])
		}

		eventually(t, "node 3 holds the same state", func() bool {
			return h.View().Digest() == c.hosts[2].View().Digest()
		})
		if h.Epoch() != c.hosts[2].Epoch() || h.Administrable() != nil {
			t.Errorf("epoch %d, the others' is %d: %v", h.Epoch(), c.hosts[2].Epoch(), h.Administrable())
		}

		installed := h.Stats().Engine.SnapshotsInstalled
		if installed == 0 {
			t.Error("it came by the log: this test shows nothing")
		}

		c.close(3)
		again := c.open(3)
		c.awaitReady(3)
		if again.View().Digest() != c.hosts[2].View().Digest() {
			t.Error("after a restart its state is another one")
		}
	})
}

// TestOlderSnapshotFile: the log begins after the snapshot that is put back. The replica must not
// skip the entries between them.
func TestOlderSnapshotFile(t *testing.T) {
	for name, renamed := range map[string]bool{"under its own name": false, "under the newer name": true} {
		t.Run(name, func(t *testing.T) {
			simulated(t, 3, func(t *testing.T, c *testCluster) {
				c.change = func(cfg *flotilla.Config) {
					cfg.SnapshotThreshold = 64 << 10
					cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &snapshotCounter{} }
				}
				c.openAll()
				want := map[flotilla.GroupID]uint64{}
				snapshotsAfter := func(rounds int) []string {
					for range rounds {
						c.addToEachGroup(1, want)
					}
					_, err := c.probes[1].MakeSnapshot(t.Context(), 1)
					check(t, err)
					names, err := filepath.Glob(filepath.Join(c.DirOf(1), "snap", "1", "*.snap"))
					check(t, err)
					return names
				}
				path := snapshotsAfter(1)[0]
				older, err := os.ReadFile(path)
				check(t, err)
				newer := snapshotsAfter(30)
				c.close(1)
				for _, name := range newer {
					check(t, os.RemoveAll(name))
				}

				if renamed {
					path = newer[len(newer)-1]
				}
				check(t, os.WriteFile(path, older, 0o600))
				c.open(1)
				if s, _ := c.replica(1, 1); s.Err == nil {
					t.Error("the replica is in service")
				}
				c.awaitRepaired(1, 2, want)
			})
		})
	}
}

// TestSlowSnapshotsHaveSmallChunks: a transfer at a low rate is not cut off for the time that one
// chunk takes.
func TestSlowSnapshotsHaveSmallChunks(t *testing.T) {
	c := newDurableCluster(t, 1)
	change := c.change
	c.change = func(cfg *flotilla.Config) {
		change(cfg)
		cfg.SnapshotRate = 64 << 10
	}
	c.openAll()
	var out bytes.Buffer
	if h, _ := exportAnywhere(t, c, 1, &out); h.ChunkSize != 16<<10 {
		t.Errorf("chunks of %d bytes at %d a second", h.ChunkSize, 64<<10)
	}
}

// TestGroupExport: an export has everything that was acknowledged by any node before it, while
// writing goes on; a node that does not lead names the one that does; a machine without snapshots
// is a plain refusal. Group 0 is exported as well.
func TestGroupExport(t *testing.T) { simulated(t, 3, testGroupExport) }

func testGroupExport(t *testing.T, c *testCluster) {
	c.change = func(cfg *flotilla.Config) {
		cfg.NewMachine = func(g flotilla.GroupID) flotilla.StateMachine {
			if g == 2 {
				return &counter{}
			}
			return &durableCounter{}
		}
	}
	c.openAll()
	want := uint64(0)
	for round := range 5 {
		var busy sync.WaitGroup
		for id := range c.hosts {
			want = add(t, c.hosts[id], 1, 1)
		}

		busy.Go(func() { add(t, c.hosts[1], 1, 0) })
		var out bytes.Buffer
		h, refused := exportAnywhere(t, c, 1, &out)
		busy.Wait()
		d, err := snapshotstream.NewDecoder(&out)
		check(t, err)
		state, err := io.ReadAll(d)
		check(t, err)
		got := binary.BigEndian.Uint64(state)
		if got != want || h.ID != d.Header().ID || h.Group != 1 || h.Epoch == 0 {
			t.Fatalf("round %d: the snapshot says %d, acknowledged is %d; %+v", round, got, want, h)
		}
		if refused > 2 {
			t.Fatalf("%d nodes of 3 refused", refused)
		}
	}

	var out bytes.Buffer
	if h, _ := exportAnywhere(t, c, 0, &out); h.Group != 0 || out.Len() == 0 {
		t.Fatalf("group 0: %+v", h)
	}

	add(t, c.hosts[1], 2, 1)
	for id := range c.hosts {
		_, err := c.hosts[id].Group(2).Export(t.Context(), io.Discard)
		if code := flotilla.CodeOf(err); code != flotilla.CodeNotLeader && code != flotilla.CodeBadRequest {
			t.Errorf("node %d exports a machine without snapshots: %v", id, err)
		}
	}
}

func TestExportWithoutAReplicaNamesAVoter(t *testing.T) {
	simulated(t, 4, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.awaitReady(4)
		g, _ := c.view(4).FindGroup(1)
		if g.Members.Contains(4) {
			t.Fatalf("node 4 has a replica: %v", g.Members)
		}
		eventually(t, "node 4 names a voter", func() bool {
			var e *flotilla.Error
			_, err := c.hosts[4].Group(1).Export(t.Context(), io.Discard)
			return errors.As(err, &e) && e.Code == flotilla.CodeNotLeader && g.Members.Contains(e.Leader)
		})
	})
}
