//go:build integration

package server

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/raft/wire"
	"flotilla/snapshotstream/archive"
)

// TestExportBreaksOff: an export starts again if it fails midway, arrives damaged, is cut off or is
// refused temporarily. An error of the consumer and a persistent failure are returned.
func TestExportBreaksOff(t *testing.T) {
	c := newCluster(t, newBackend(1), 3, defaultLimits())
	file, state := snapshotOf(t, 1, 3<<20)
	var tries atomic.Int64
	broken := func(how func(try int64, w io.Writer) error) {
		tries.Store(0)
		c.setExport(func(_ context.Context, _ wire.GroupID, w io.Writer) error { return how(tries.Add(1), w) })
	}
	write := func(w io.Writer, b []byte) error {
		_, err := w.Write(b)
		return err
	}
	cl := c.dial(t)
	for name, how := range map[string]func(try int64, w io.Writer) error{
		"error in the middle": func(try int64, w io.Writer) error {
			if try < 3 {
				return errors.Join(&wire.Error{Code: wire.CodeStorage}, write(w, file[:1<<20]))
			}
			return write(w, file)
		},
		"a bit flips": func(try int64, w io.Writer) error {
			if try < 3 {
				bad := bytes.Clone(file)
				bad[2<<20] ^= 4
				return write(w, bad)
			}
			return write(w, file)
		},
		"cut off": func(try int64, w io.Writer) error {
			if try < 3 {
				return write(w, file[:len(file)-1])
			}
			return write(w, file)
		},
		"refused for the moment": func(try int64, w io.Writer) error {
			if try < 3 {
				return &wire.Error{Code: wire.CodeOverloaded}
			}
			return write(w, file)
		},
	} {
		broken(how)
		got, err := fetchExport(t.Context(), cl, 1)
		if err != nil || !bytes.Equal(got, state) || tries.Load() != 3 {
			t.Errorf("%s: %d bytes of %d after %d tries, %v", name, len(got), len(state), tries.Load(), err)
		}
	}

	broken(func(_ int64, w io.Writer) error { return write(w, file[:2<<20]) })
	var e *client.Error
	if _, err := fetchExport(t.Context(), cl, 1); !errors.As(err, &e) || tries.Load() != 10 {
		t.Errorf("always cut off: %d tries, %v", tries.Load(), err)
	}

	broken(func(_ int64, w io.Writer) error { return write(w, file) })
	full := errors.New("disk full")
	consume := func(r io.Reader) error {
		_, _ = io.ReadFull(r, make([]byte, 1)) // its own failure counts, not the reader's
		return full
	}
	if err := cl.Export(t.Context(), 1, consume); err != full || tries.Load() != 1 {
		t.Errorf("the taker's own: %d tries, %v", tries.Load(), err)
	}

	broken(func(int64, io.Writer) error { return &wire.Error{Code: wire.CodeBadRequest, Detail: "none"} })
	if _, err := fetchExport(t.Context(), cl, 1); !errors.Is(err, client.ErrUsage) || tries.Load() != 1 {
		t.Errorf("refused for good: %d tries, %v", tries.Load(), err)
	}
}

// TestExportWaitsForItsReader: the host writes no further ahead of the client than a few chunks and
// QUIC's buffers. A client that pauses for too long is disconnected, which frees its slot.
func TestExportWaitsForItsReader(t *testing.T) {
	l := defaultLimits()
	l.exports, l.exportTurns, l.writeTimeout = 1, 1, 200*time.Millisecond
	l.maxPause = l.writeTimeout
	c := newCluster(t, newBackend(1), 1, l)
	file, _ := snapshotOf(t, 1, 32<<20)
	var written atomic.Int64
	ended := make(chan error, 1)
	c.setExport(func(_ context.Context, _ wire.GroupID, w io.Writer) (err error) {
		defer func() { ended <- err }()
		for b := file; len(b) > 0; b = b[min(len(b), 64<<10):] {
			n, err := w.Write(b[:min(len(b), 64<<10)])
			written.Add(int64(n))
			if err != nil {
				return err
			}
		}
		return nil
	})
	cl := c.dial(t)
	stuck := errors.New("stuck")
	err := cl.Export(t.Context(), 1, func(r io.Reader) error {
		select { // r is not read
		case err := <-ended:
			if err == nil {
				t.Error("all of it was taken from the host")
			}
			return stuck
		case <-time.After(20 * time.Second):
			return errors.New("the host is held up for ever")
		}
	})
	if err != stuck {
		t.Error(err)
	}

	// quic-go's windows: 6 MiB of a stream, growing from 512 KiB.
	if n := written.Load(); n > 16<<20 {
		t.Errorf("%d bytes were taken from the host for a client that reads nothing", n)
	}

	small, state := snapshotOf(t, 1, 10)
	c.setExport(func(_ context.Context, _ wire.GroupID, w io.Writer) error {
		_, err := w.Write(small)
		return err
	})
	if got, err := fetchExport(t.Context(), cl, 1); err != nil || !bytes.Equal(got, state) {
		t.Errorf("the next one: %v", err)
	}
}

// TestPausedExportsBlockNobody: an export outlasts a pause of its reader, and gives up its turn
// meanwhile. Beyond the limit on paused clients, the oldest is disconnected.
func TestPausedExportsBlockNobody(t *testing.T) {
	l := defaultLimits()
	l.exportTurns, l.pausedConns, l.writeTimeout = 1, 1, 200*time.Millisecond
	c := newCluster(t, newBackend(1), 1, l)
	file, _ := snapshotOf(t, 1, 4<<20)
	var server atomic.Pointer[Server]
	c.setExport(func(_ context.Context, _ wire.GroupID, w io.Writer) error {
		server.Store(w.(*exportWriter).out.c.server)
		_, err := w.Write(file)
		return err
	})
	pausedConn := func() *clientConn {
		paused := &server.Load().paused
		paused.mu.Lock()
		defer paused.mu.Unlock()
		if len(paused.conns) == 0 {
			return nil
		}
		return paused.conns[0]
	}

	cl := c.dial(t)
	resume := make(chan struct{})
	// pause begins an export, and returns once the node counts it as paused. The channel gets the
	// result of its first try.
	pause := func() <-chan error {
		var before *clientConn
		if server.Load() != nil {
			before = pausedConn()
		}
		result := make(chan error, exportTriesAtMost)
		go func() {
			_ = cl.Export(t.Context(), 1, func(r io.Reader) error {
				if _, err := r.Read(make([]byte, 1)); err != nil {
					return err // the node is busy
				}
				<-resume
				_, err := io.Copy(io.Discard, r)
				result <- err
				return err
			})
		}()
		until(t, func() string {
			if server.Load() == nil || pausedConn() == nil || pausedConn() == before {
				return "the export does not count as paused"
			}
			return ""
		})
		return result
	}
	first, second := pause(), pause()
	_, err := fetchExport(t.Context(), cl, 1)
	check(t, err)

	close(resume)
	check(t, <-second)
	if <-first == nil {
		t.Error("more clients have paused than the limit allows")
	}
}

// exportTriesAtMost is how often a client begins an export again.
const exportTriesAtMost = 10

// TestExportSendsKeepAlives: while a snapshot is being made, the client gets keep-alives. If it
// leaves, the work is cancelled.
func TestExportSendsKeepAlives(t *testing.T) {
	l := defaultLimits()
	l.exportKeepAlive = time.Millisecond
	c := newCluster(t, newBackend(1), 1, l)
	left := make(chan struct{})
	c.setExport(func(ctx context.Context, _ wire.GroupID, _ io.Writer) error {
		<-ctx.Done()
		close(left)
		return context.Cause(ctx)
	})
	r := c.raw(t, c.nodes[0])
	r.hello(t, anyVersion)
	r.send(t, request(protocol.Request{Kind: protocol.KindExport, ID: 5, Group: 1}))
	for range 3 {
		var p protocol.Reply
		body, err := r.frames.Next()
		if err == nil {
			err = protocol.DecodeReply(body, &p)
		}
		if err != nil || p.Kind != protocol.ReplyExport || p.ID != 5 || len(p.Value) != 0 || !p.More {
			t.Fatalf("%+v %v", p, err)
		}
	}
	_ = r.qc.CloseWithError(0, "")
	<-left
}

// Many groups are saved over few connections. One takes several chunks, and one breaks off once.
// The time is simulated, because slow exports make the client open more connections.
func TestSaveOfManyGroups(t *testing.T) { synctest.Test(t, saveManyGroups) }

func saveManyGroups(t *testing.T) {
	const groups, large, broken = 300, 100, 280
	c := newSimulatedCluster(t, newBackend(groups), 1, defaultLimits())
	c.mu.Lock()
	for g := range wire.GroupID(groups + 1) {
		c.mu.leaders[g] = 1
	}
	c.mu.Unlock()
	files := map[wire.GroupID][]byte{0: encodedOf(t, 0, catalogOf(t, groups))}
	for g := wire.GroupID(1); g <= groups; g++ {
		files[g], _ = snapshotOf(t, g, 10)
	}

	files[large], _ = snapshotOf(t, large, 300<<10)
	var mu sync.Mutex
	conns, exports, cut := map[*clientConn]bool{}, 0, false
	c.setExport(func(_ context.Context, g wire.GroupID, w io.Writer) error {
		mu.Lock()
		defer mu.Unlock()
		conns[w.(*exportWriter).out.c] = true
		exports++
		file := files[g]
		if g == broken && !cut {
			file, cut = file[:len(file)-1], true
		}
		_, err := w.Write(file)
		return err
	})
	m := archive.Manifest{ClusterID: wire.ClusterID{1}, Cluster: "test", Saved: time.Unix(1, 0).UTC()}
	f := must[*archive.File](t)(archive.Create(filepath.Join(t.TempDir(), "file"), m, archive.Fresh))
	cl := must[*client.Client](t)(c.dialSimulated(t, 0))
	headers, err := cl.Save(t.Context(), f, nil)
	mu.Lock()
	defer mu.Unlock()
	// The catalog has a connection of its own, and two exports run at a time.
	if err != nil || len(headers) != groups+1 || exports != groups+2 || len(conns) > 3 {
		t.Errorf("%d groups by %d exports over %d connections: %v", len(headers), exports, len(conns), err)
	}
}

// Exports wait for their barriers together, but only two at a time make and send their snapshots.
func TestExportsWaitForTheirQuorumsTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const exports, roundTrip = 12, 200 * time.Millisecond
		c := newSimulatedCluster(t, newBackend(1), 1, defaultLimits())
		file, state := snapshotOf(t, 1, 10)
		var sending atomic.Int64
		c.setExport(func(_ context.Context, _ wire.GroupID, w io.Writer) error {
			time.Sleep(roundTrip)
			_, err := w.Write(file)
			defer sending.Add(-1)
			if n := sending.Add(1); n > 2 {
				t.Errorf("%d snapshots are sent at a time", n)
			}
			time.Sleep(time.Millisecond)
			return err
		})
		cl := must[*client.Client](t)(c.dialSimulated(t, 0))

		began := time.Now()
		var running sync.WaitGroup
		for range exports {
			running.Go(func() {
				if got, err := fetchExport(t.Context(), cl, 1); err != nil || !bytes.Equal(got, state) {
					t.Errorf("%d bytes, %v", len(got), err)
				}
			})
		}
		running.Wait()
		if took := time.Since(began); took >= 2*roundTrip {
			t.Errorf("%d exports took %v", exports, took)
		}
	})
}

// A real host asks for the turn before it makes the snapshot, and not only by writing it.
func TestExportMakesNoSnapshotWithoutATurn(t *testing.T) {
	c := newRealCluster(t, 1)
	c.start(Config{}, 1)
	n := c.Nodes[1]
	left, leave := context.WithCancel(t.Context())
	leave()
	w := &exportWriter{out: &chunkWriter{ctx: left, c: &clientConn{server: n.server}}}
	until(t, func() string {
		h, err := n.host.Group(wire.MetadataGroup).Export(t.Context(), w)
		if h.Index != 0 {
			t.Fatalf("a snapshot was made at index %d", h.Index)
		}
		if !errors.Is(err, context.Canceled) {
			return fmt.Sprint("the turn was not refused: ", err)
		}
		return ""
	})
}

func TestExportGivesUpBehindExportsThatHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSimulatedCluster(t, newBackend(1), 1, defaultLimits())
		file, _ := snapshotOf(t, 1, 10)
		var hang sync.Once
		c.setExport(func(_ context.Context, _ wire.GroupID, w io.Writer) error {
			server := w.(*exportWriter).out.c.server
			hang.Do(func() { server.exportTurns.TryAcquire(server.limits.exportTurns) })
			_, err := w.Write(file)
			return err
		})
		cl := must[*client.Client](t)(c.dialSimulated(t, 0))

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := fetchExport(ctx, cl, 1); err == nil || ctx.Err() != nil {
			t.Errorf("the export has not given up within a minute: %v", err)
		}
	})
}
