package quictransport

import (
	"sync/atomic"

	"github.com/quic-go/quic-go"
)

// stallWatch detects a stuck lane without a timer per write. The writer records when it begins each
// chunk, and the transport's ticker checks that time.
type stallWatch struct {
	since atomic.Int64 // clock at which the chunk in flight began; 0 when none is
}

// stuck reports whether the chunk in flight began before limit.
func (w *stallWatch) stuck(limit clock) bool {
	since := clock(w.since.Load())
	return since != 0 && since < limit
}

// write writes b in chunks to a lane and reports whether all of it was taken.
func (c *conn) write(s *quic.SendStream, w *stallWatch, b []byte) bool {
	defer w.since.Store(0)
	for len(b) > 0 {
		w.since.Store(int64(c.t.now()))
		n, err := s.Write(b[:min(len(b), writeStep)])
		if err != nil {
			return false // the connection is ending; its context says why
		}
		b = b[n:]
	}
	c.tail.recordWrite()
	return true
}

// await waits for a signal and reports false when the connection ends first.
func (c *conn) await(wake <-chan struct{}) bool {
	select {
	case <-wake:
		return true
	case <-c.ctx.Done():
		return false
	}
}
