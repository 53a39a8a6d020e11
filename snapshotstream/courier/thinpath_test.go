//go:build integration

package courier

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"

	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/snapshottest"
)

// thinEnd is a sender's end of a stream that takes rate bytes per second, packet by packet, as QUIC
// does on a thin path.
type thinEnd struct {
	*pipe
	rate int
	// hangAt, when not 0, is how many bytes pass before the path takes no more.
	hangAt int
	// movedAt is when it last took a packet.
	movedAt time.Time
}

func (e *thinEnd) Write(b []byte) (int, error) {
	const packet = 200
	taken := 0
	for taken < len(b) {
		size := min(packet, len(b)-taken)
		if e.hangAt > 0 && e.written >= e.hangAt {
			// The receiver is silent amid a chunk, so a read waits for the deadline.
			_, err := e.Read(nil)
			return taken, err
		}
		n, err := e.pipe.Write(b[taken : taken+size])
		taken += n
		if err != nil {
			return taken, err
		}
		e.movedAt = time.Now()
		time.Sleep(time.Duration(n) * time.Second / time.Duration(e.rate))
	}
	return taken, nil
}

// useChunks gives n an empty store, whose snapshots have chunks of the given size.
func (n *node) useChunks(size uint32) {
	disk := snapshottest.NewDisk()
	store, err := snapshotstream.Open(snapshotstream.Config{Dir: "/", Files: disk, ChunkSize: size})
	must(n.w.t, err)
	n.store = store
	n.cfg.Store = store
}

// sendAndWatch sends the snapshot that m announces, and returns the longest time without a
// report of progress.
func (n *node) sendAndWatch(m wire.Message) (silence time.Duration, _ error) {
	last := time.Now()
	err := n.Courier.send(n.w.t.Context(), m, 1, func() {
		silence = max(silence, time.Since(last))
		last = time.Now()
	})
	return max(silence, time.Since(last)), err
}

// sendOver has n open its stream as path.
func (n *node) sendOver(path *thinEnd) {
	n.w.onOpen = func(sender *pipe) { path.pipe = sender }
	n.cfg.Open = func(ctx context.Context, to wire.NodeID) (Stream, error) {
		_, err := n.open(ctx, to)
		return path, err
	}
}

// The engine replaces a transfer that reports no progress, and the receiver then drops the chunk
// that it has in part. So neither side may lose patience while bytes move.
func TestSnapshotCrossesAThinPath(t *testing.T) {
	const large = snapshotstream.DefaultChunk
	for name, c := range map[string]struct {
		rate, size int
		chunkSize  uint32
	}{
		"half of 320 kbit/s":              {rate: 20_000, size: 2*large + 1, chunkSize: large},
		"a chunk outlasts the timeout":    {rate: 4_000, size: 2*large + 1, chunkSize: large},
		"a window has many, quick chunks": {rate: 20_000, size: 4 << 20, chunkSize: chunk},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, nil, func(t *testing.T, _ *testNetwork, a, b *node) {
				a.sendOver(&thinEnd{rate: c.rate})
				a.useChunks(c.chunkSize)
				a.make(20, c.size)
				silence, err := a.sendAndWatch(announce(1, 2, 20))
				if err != nil || silence > time.Second/2 {
					t.Fatalf("no progress for %v, and the result is %v", silence, err)
				}
				b.check(20, c.size)
			})
		})
	}
}

// The timeout runs from the last byte, and a sender that only waits reports no progress.
func TestTransferThatHangsAmidAChunkIsGivenUp(t *testing.T) {
	const size = snapshotstream.DefaultChunk
	bubble(t, nil, func(t *testing.T, w *testNetwork, a, b *node) {
		path := &thinEnd{rate: 2_000, hangAt: size / 2}
		a.sendOver(path)
		a.useChunks(size)
		a.make(20, size)
		var reportedAt, receiverEndedAt time.Time
		w.serve = func(receiver *pipe) {
			b.Serve(t.Context(), 1, unclosed{receiver})
			receiverEndedAt = time.Now()
		}

		err := a.Courier.send(t.Context(), announce(1, 2, 20), 1, func() { reportedAt = time.Now() })
		w.served.Wait()
		if !errors.Is(err, os.ErrDeadlineExceeded) || path.written < path.hangAt {
			t.Fatalf("after %d bytes: %v", path.written, err)
		}

		checkAfterLastByte := func(what string, at time.Time, want time.Duration) {
			got := at.Sub(path.movedAt)
			if (got - want).Abs() > time.Second/2 {
				t.Errorf("%s %v after the last byte, want %v", what, got, want)
			}
		}
		checkAfterLastByte("the last report came", reportedAt, 0)
		checkAfterLastByte("the receiver gave up", receiverEndedAt, defaultTimeout)
		// One timeout is for the frame, and one for reading a possible refusal.
		checkAfterLastByte("the sender gave up", time.Now(), 2*defaultTimeout)
	})
}

// unclosed is an end of a stream whose Close does not reach the peer.
type unclosed struct{ *pipe }

func (unclosed) Close() error { return nil }
