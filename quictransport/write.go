package quictransport

// write writes b to the lane's stream. It reports whether QUIC has taken all of b.
func (c *conn) write(lane *queuedLane, b []byte) bool {
	lane.progress.written.Add(uint64(len(b)))
	for len(b) > 0 {
		step := len(b)
		if !c.progress.hasReceipts.Load() {
			step = min(step, unconfirmedStep)
		}
		n, err := lane.stream.Write(b[:step])
		if err != nil {
			return false // the connection is ending; its context says why
		}
		lane.progress.taken.Add(uint64(n))
		b = b[n:]
	}
	// If the connection has lost packets lately, wake the goroutine that sends empty frames after
	// the data (see tail).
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
