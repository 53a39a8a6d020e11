package courier

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/epoch"
	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/snapshottest"
)

// tamperConn is a connection whose bytes can be looked at and changed on their way: touch gets
// their position in the stream.
type tamperConn struct {
	io.ReadWriteCloser
	at    int64
	touch func(at int64, p []byte) error
}

func (*tamperConn) SetDeadline(time.Time) error { return nil }

func (c *tamperConn) Write(p []byte) (int, error) {
	p = bytes.Clone(p)
	if err := c.touch(c.at, p); err != nil {
		return 0, errors.Join(err, c.Close())
	}
	c.at += int64(len(p))
	return c.ReadWriteCloser.Write(p)
}

// result is how both sides of a session ended.
type result struct {
	header     snapshotstream.Header
	sent       sentRange
	send, recv error
}

// transfer runs a session over a pipe. toReceiver and toSender see the bytes on their way.
func transfer(
	ctx context.Context,
	x *snapshotstream.Snapshot,
	s *snapshotstream.Store,
	sc sessionConfig,
	rc sessionConfig,
	toReceiver, toSender func(int64, []byte) error,
) result {
	asIs := func(int64, []byte) error { return nil }
	if toReceiver == nil {
		toReceiver = asIs
	}
	if toSender == nil {
		toSender = asIs
	}

	a, b := newPipe()
	var res result
	var both sync.WaitGroup
	both.Go(func() {
		res.sent, res.send = sendSnapshot(ctx, &tamperConn{ReadWriteCloser: a, touch: toReceiver}, x, sc)
		_ = a.Close()
	})
	both.Go(func() {
		res.header, res.recv = receiveSnapshot(ctx, &tamperConn{ReadWriteCloser: b, touch: toSender}, s, rc)
		_ = b.Close()
	})
	both.Wait()
	return res
}

func TestSession(t *testing.T) {
	for _, n := range []int{0, 1, chunk, 5*chunk + 3, 200 * chunk} {
		x := source(t, 4, 12, n)
		disk := snapshottest.NewDisk()
		s := open(t, disk)
		var seen []uint64
		res := transfer(
			t.Context(),
			x,
			s,
			sessionConfig{Progress: func(d uint64) { seen = append(seen, d) }},
			sessionConfig{},
			nil,
			nil,
		)
		if res.send != nil || res.recv != nil || res.sent.Bytes != uint64(n) || res.header.ID != x.Header().ID {
			t.Fatalf("%d bytes: %+v", n, res)
		}

		body, err := read(s, res.header)
		if err != nil || !bytes.Equal(body, bodyOf(12, n)) {
			t.Errorf("%d bytes: %v", n, err)
		}
		if last := seen[len(seen)-1]; last != uint64(n) {
			t.Errorf("%d bytes: progress ends at %d", n, last)
		}

		res = transfer(t.Context(), x, s, sessionConfig{}, sessionConfig{}, nil, nil)
		if res.send != nil || !errors.Is(res.recv, snapshotstream.ErrHeld) || res.sent.Bytes != 0 {
			t.Errorf("%d bytes again: %+v", n, res)
		}
	}
}

// A connection that breaks anywhere costs what was in flight. All sessions together send little
// more than the snapshot, though each breaks after a few chunks and the receiver is killed
// each time.
func TestBrokenConnections(t *testing.T) {
	const chunks = 200
	one, other := source(t, 4, 12, chunks*chunk), source(t, 4, 12, chunks*chunk)
	rng := rand.New(rand.NewPCG(3, 3))
	disk := snapshottest.NewDisk()
	broken := errors.New("cable cut")
	var sent uint64
	for session := 0; ; session++ {
		s := open(t, disk)
		after := int64(rng.IntN(40 * chunk))
		cut := func(at int64, p []byte) error {
			if at+int64(len(p)) > after {
				return broken
			}
			return nil
		}
		x := one
		if session%2 == 1 {
			x = other
		}

		res := transfer(t.Context(), x, s, sessionConfig{}, sessionConfig{}, cut, nil)
		sent += res.sent.Bytes
		if res.send == nil && res.recv == nil {
			t.Logf("%d sessions, %d bytes sent of %d", session+1, sent, chunks*chunk)
			break
		}

		disk = disk.Restart(snapshottest.All)
		if session > 200 {
			t.Fatal("it does not come to an end")
		}
	}

	if limit := uint64(chunks * chunk * 12 / 10); sent > limit {
		t.Errorf("%d bytes sent, at most %d", sent, limit)
	}
	if list := open(t, disk).List(4); len(list) != 1 || list[0].ID != one.Header().ID {
		t.Errorf("held %v", list)
	}
}

// traffic is how many bytes a session moves in each direction.
func traffic(t *testing.T, x *snapshotstream.Snapshot) (there, back int64) {
	t.Helper()
	count := func(n *int64) func(int64, []byte) error {
		return func(_ int64, p []byte) error {
			*n += int64(len(p))
			return nil
		}
	}
	res := transfer(
		t.Context(),
		x,
		open(t, snapshottest.NewDisk()),
		sessionConfig{},
		sessionConfig{},
		count(&there),
		count(&back),
	)
	if res.send != nil || res.recv != nil {
		t.Fatal(res)
	}
	return there, back
}

// Corruption on the sender's disk is never sent, and is not blamed on the receiver.
func TestSendersFileIsDamaged(t *testing.T) {
	disk := snapshottest.NewDisk()
	from := open(t, disk)
	h := mustMake(t, from, 4, 12, 20*chunk)
	x := mustOpen(t, from, h)
	path := disk.Paths()[0]
	must(t, disk.Flip(path, 8*disk.Size(path)/2))
	s := open(t, snapshottest.NewDisk())
	for range 3 {
		res := transfer(t.Context(), x, s, sessionConfig{}, sessionConfig{}, nil, nil)
		var out *snapshotstream.QuarantinedError
		if !errors.Is(res.send, snapshotstream.ErrCorrupt) ||
			!errors.Is(res.recv, io.EOF) ||
			errors.As(res.recv, &out) {
			t.Fatalf("%+v", res)
		}
	}

	res := transfer(t.Context(), source(t, 4, 12, 20*chunk), s, sessionConfig{}, sessionConfig{}, nil, nil)
	if res.send != nil || res.sent.From == 0 {
		t.Errorf("from an intact one: %+v", res)
	}
}

// Every refusal reaches the sender with its reason.
func TestRefusals(t *testing.T) {
	x := source(t, 4, 12, 20*chunk)
	no := errors.New("no such group here")
	for _, c := range []struct {
		name   string
		reason snapshotstream.Reason
		store  func(s *snapshotstream.Store, disk *snapshottest.Disk)
		rc     sessionConfig
		is     error
	}{
		{"not wanted", snapshotstream.ReasonNotWanted, nil, sessionConfig{Wants: func(snapshotstream.Header) error { return no }}, no},
		{
			"overtaken",
			snapshotstream.ReasonOvertaken,
			func(s *snapshotstream.Store, _ *snapshottest.Disk) { mustMake(t, s, 4, 13, 1) },
			sessionConfig{},
			snapshotstream.ErrOvertaken,
		},
		{"no space", snapshotstream.ReasonNoSpace, func(_ *snapshotstream.Store, d *snapshottest.Disk) { d.Limit(9 * chunk) }, sessionConfig{}, nil},
		{"stale", snapshotstream.ReasonStale, nil, sessionConfig{Admit: func(epoch.Stamp) error { return no }}, no},
		{
			"disk",
			snapshotstream.ReasonFailed,
			func(_ *snapshotstream.Store, d *snapshottest.Disk) { d.CutAfter(0) },
			sessionConfig{},
			snapshottest.ErrCut,
		},
	} {
		disk := snapshottest.NewDisk()
		s := open(t, disk)
		if c.store != nil {
			c.store(s, disk)
		}
		res := transfer(t.Context(), x, s, sessionConfig{}, c.rc, nil, nil)
		var refused *snapshotstream.RefusedError
		senderOK := errors.As(res.send, &refused) && refused.Reason == c.reason
		receiverOK := res.recv != nil && (c.is == nil || errors.Is(res.recv, c.is))
		if !senderOK || !receiverOK {
			t.Errorf("%s: %+v", c.name, res)
		}
	}
}

// After two sessions with a flipped chunk, the third is refused as quarantined.
func TestSenderLearnsOfTheQuarantine(t *testing.T) {
	x := source(t, 4, 12, 20*chunk)
	s := open(t, snapshottest.NewDisk())
	flip := func(_ int64, p []byte) error {
		if len(p) > chunk {
			p[chunk/2] ^= 1
		}
		return nil
	}
	for i, want := range []snapshotstream.Reason{
		snapshotstream.ReasonCorrupt, snapshotstream.ReasonQuarantined, snapshotstream.ReasonQuarantined,
	} {
		res := transfer(t.Context(), x, s, sessionConfig{}, sessionConfig{}, flip, nil)
		var refused *snapshotstream.RefusedError
		if !errors.As(res.send, &refused) || refused.Reason != want {
			t.Errorf("session %d: %+v", i, res)
		}
	}
}

// Each frame of the sender carries its epochs as of when it is written, and is checked against the
// fence: a node whose epoch becomes stale in the middle of a transfer is stopped there.
func TestFramesCarryEpochs(t *testing.T) {
	x := source(t, 4, 12, 200*chunk)
	s := open(t, snapshottest.NewDisk())
	var written, seen int
	stale := errors.New("stale epoch")
	res := transfer(t.Context(), x, s, sessionConfig{
		Stamp: func() epoch.Stamp {
			written++
			return epoch.Stamp{Observed: 9, Applied: epoch.Epoch(written)}
		},
		Admit: func(st epoch.Stamp) error {
			if st != (epoch.Stamp{Observed: 7, Applied: 7}) {
				return fmt.Errorf("answer with %+v", st)
			}
			return nil
		},
	}, sessionConfig{
		Stamp: func() epoch.Stamp { return epoch.Stamp{Observed: 7, Applied: 7} },
		Admit: func(st epoch.Stamp) error {
			seen++
			if st != (epoch.Stamp{Observed: 9, Applied: epoch.Epoch(seen)}) {
				return fmt.Errorf("frame %d with %+v", seen, st)
			}
			if seen == 100 {
				return stale
			}
			return nil
		},
	}, nil, nil)
	var refused *snapshotstream.RefusedError
	if !errors.As(res.send, &refused) || refused.Reason != snapshotstream.ReasonStale || !errors.Is(res.recv, stale) {
		t.Errorf("%+v", res)
	}
	if _, durable, ok := s.Staged(4); !ok || durable != 98*chunk {
		t.Errorf("%d bytes are here: an offer and 98 chunks were admitted", durable)
	}
}

// A peer that stalls ends the session at the timeout, on either side. The received chunks are kept.
func TestStalledSessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := source(t, 4, 12, 200*chunk)
		s := open(t, snapshottest.NewDisk())
		begin := time.Now()
		a, b := net.Pipe() // nobody reads at b
		_, err := sendSnapshot(t.Context(), a, x, sessionConfig{Timeout: time.Minute})
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("a stalled receiver: %v", err)
		}

		// One timeout for the frame, and one for reading a possible refusal.
		if d := time.Since(begin); d != 2*time.Minute {
			t.Errorf("that took %v", d)
		}

		_, _ = a.Close(), b.Close()

		begin = time.Now()
		a, b = net.Pipe()
		var sender sync.WaitGroup
		ctx, cancel := context.WithCancel(t.Context())
		sender.Go(func() {
			_, _ = sendSnapshot(ctx, &tamperConn{ReadWriteCloser: a, touch: func(at int64, p []byte) error {
				if at > 100*chunk {
					<-ctx.Done()
				}
				return nil
			}}, x, sessionConfig{})
		})
		_, err = receiveSnapshot(t.Context(), b, s, sessionConfig{})
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("a stalled sender: %v", err)
		}

		if d := time.Since(begin); d != 30*time.Second {
			t.Errorf("that took %v", d)
		}
		_ = b.Close()
		cancel()
		sender.Wait()
		if _, durable, ok := s.Staged(4); !ok || durable < 90*chunk {
			t.Errorf("%d bytes are here", durable)
		}
	})
}

// A context that ends ends both sides at once, whatever they wait for.
func TestCancelledSessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := source(t, 4, 12, 200*chunk)
		closing := errors.New("closing")
		for side := range 2 {
			begin := time.Now()
			ctx, cancel := context.WithCancelCause(t.Context())
			a, b := net.Pipe()
			done := make(chan error, 1)
			go func() {
				if side == 0 {
					_, err := sendSnapshot(ctx, a, x, sessionConfig{})
					done <- err
				} else {
					_, err := receiveSnapshot(ctx, a, open(t, snapshottest.NewDisk()), sessionConfig{})
					done <- err
				}
			}()
			synctest.Wait()
			cancel(closing)
			err := <-done
			if !errors.Is(err, os.ErrDeadlineExceeded) && !errors.Is(err, closing) || time.Since(begin) != 0 {
				t.Errorf("side %d after %v: %v", side, time.Since(begin), err)
			}
			_, _ = a.Close(), b.Close()
		}
	})
}

// Neither side holds a snapshot in memory: a transfer of 64 MiB allocates a small part of it on
// both sides together.
func TestMemoryIsBounded(t *testing.T) {
	cfg := snapshotstream.Config{Dir: t.TempDir()}
	from, err := snapshotstream.Open(cfg)
	must(t, err)
	cfg.Dir = t.TempDir()
	to, err := snapshotstream.Open(cfg)
	must(t, err)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	w, err := from.Create(stateAt(4, 12))
	must(t, err)
	piece := bodyOf(1, 1<<16)
	for range 1024 {
		_, err := w.Write(piece)
		must(t, err)
	}

	h, err := w.Commit()
	must(t, err)
	res := transfer(t.Context(), mustOpen(t, from, h), to, sessionConfig{}, sessionConfig{}, nil, nil)
	if res.send != nil || res.recv != nil || res.sent.Bytes != 64<<20 {
		t.Fatalf("%+v", res)
	}

	runtime.ReadMemStats(&after)
	pipe := uint64(64 << 20) // what tamperConn clones
	limit := uint64(8 << 20)
	if assert.Costly { // set with the race detector, under which sync.Pool forgets at random
		limit += 2 * pipe
	}
	if n := after.TotalAlloc - before.TotalAlloc - pipe; n > limit {
		t.Errorf("%d bytes allocated, %d at most", n, limit)
	}

	again, err := snapshotstream.Open(cfg)
	must(t, err)
	if list := again.List(4); len(list) != 1 || list[0].ID != h.ID || len(again.Recovered()) != 0 {
		t.Errorf("after a restart: %v, %v", list, again.Recovered())
	}
	testenv.NoError(t, again.Drop(4))
}

// BenchmarkTransfer is a session over a pipe from one directory to another, making and verifying
// included.
func BenchmarkTransfer(b *testing.B) {
	const size = 64 << 20
	from, err := snapshotstream.Open(snapshotstream.Config{Dir: b.TempDir()})
	must(b, err)
	h, err := tryMake(from, 4, 12, bodyOf(12, size))
	must(b, err)
	x := mustOpen(b, from, h)
	to, err := snapshotstream.Open(snapshotstream.Config{Dir: b.TempDir()})
	must(b, err)
	b.SetBytes(size)
	b.ReportAllocs()
	for b.Loop() {
		res := transfer(b.Context(), x, to, sessionConfig{}, sessionConfig{}, nil, nil)
		if err := errors.Join(res.send, res.recv, to.Drop(4)); err != nil {
			b.Fatal(err)
		}
	}
}

// Released nodes speak these bytes. A change that fails this test needs a new version of the
// session.
func TestSessionBytesOfVersion1(t *testing.T) {
	var there, back []byte
	record := func(to *[]byte) func(int64, []byte) error {
		return func(_ int64, p []byte) error {
			*to = append(*to, p...)
			return nil
		}
	}
	stamp := func() epoch.Stamp { return epoch.Stamp{Observed: 9, Applied: 7} }
	s := open(t, snapshottest.NewDisk())
	for _, i := range []wire.Index{12, 12, 11} { // received, already held, refused
		x := source(t, 4, i, 300*chunk+3)
		transfer(
			t.Context(),
			x,
			s,
			sessionConfig{Stamp: stamp},
			sessionConfig{Stamp: stamp},
			record(&there),
			record(&back),
		)
	}

	got := fmt.Sprintf("%x", sha256.Sum256(append(there, back...)))
	if got != "c834df43fbcf23d27bbb77357e88adf9f68e7d0a87c6a19edd9d469c0438cef3" {
		t.Errorf("SHA-256 of both directions: %s", got)
	}
}
