package carrier

import (
	"bytes"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"

	"flotilla/quictransport/framing"
)

func TestLargeFrameMovesWithItsReceipts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		done := make(chan struct{})
		w := NewSender(Config{Done: done}).Writer(Appends)
		var own bytes.Buffer
		result := make(chan error, 1)
		go func() { result <- w.Write(&own, make([]byte, 2*windowBytes), 0) }()

		for _, confirmed := range []int64{0, ReceiptBytes} {
			w.Confirm(uint64(confirmed))
			synctest.Wait()
			sent, err := io.Copy(io.Discard, endedReceiver().Reader(Appends, bytes.NewReader(own.Bytes())))
			if err != nil || sent != confirmed+windowBytes {
				t.Errorf("after a receipt for %d bytes, %d are sent: %v", confirmed, sent, err)
			}
		}
		close(done)
		if err := <-result; !errors.Is(err, net.ErrClosed) {
			t.Errorf("at the end of the connection, the write returns %v", err)
		}
	})
}

func TestUnconfirmedForwardsCanBeSentAgain(t *testing.T) {
	for _, size := range []uint64{5 << 10, 1 << 20} {
		// A write fails where it would wait.
		done := make(chan struct{})
		close(done)
		w := NewSender(Config{Done: done}).Writer(Forwards)
		const confirmedFrames = 3
		w.Confirm(confirmedFrames * size)

		var kept framing.Ring
		frame := make([]byte, size)
		for i := range uint64(2 * windowFrames) {
			kept.Keep(i+1, 1, frame)
			if w.Write(io.Discard, frame, i*size) != nil {
				break
			}
		}
		if _, _, ok := kept.Take(confirmedFrames + 1); !ok {
			t.Errorf("the first unconfirmed frame of %d bytes is no longer kept", size)
		}
	}
}
