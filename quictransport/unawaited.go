package quictransport

// The origin of a forwarded command may apply it before the leader's reply arrives. Its caller then
// leaves, and may send its next command at once. The peer still serves the first request, so the
// call stays in forwardLaneSet.calls, unawaited, until the reply comes.
//
// Unawaited calls have limits of their own, which are no higher than those of the awaited ones. The
// peer accepts the sum of both, so an early answer never causes the refusal of a later request.

// leave lets the caller of request id go without the reply, and reports whether it may.
func (c *conn) leave(id uint64) bool {
	set, limits := &c.forward, &c.t.limits
	set.mu.Lock()
	defer set.mu.Unlock()
	pending, ok := set.calls[id]
	// The peer keeps its reserve for small requests out of both halves of its limit.
	room := limits.ForwardBytes - smallReserve(limits.ForwardBytes)
	if !ok || set.unawaited >= limits.Forwards || set.unawaitedBytes+pending.bytes > room {
		return false
	}
	pending.leftAt = c.t.now()
	set.unawaited++
	set.unawaitedBytes += pending.bytes
	return true
}

// releaseUnread lets the peer free what it keeps for the caller of reply, who has gone.
func (c *conn) releaseUnread(reply []byte) {
	if c.t.cfg.Unread == nil {
		return
	}
	if release := c.t.cfg.Unread(c.peer, reply); release != nil {
		c.wg.Go(func() { release(c.ctx) })
	}
}

// expireUnawaited forgets the unawaited calls that the peer must have ended by now. Their replies
// are lost, and no caller's deadline would ever remove them.
func (c *conn) expireUnawaited(now clock) {
	set := &c.forward
	set.mu.Lock()
	defer set.mu.Unlock()
	if set.unawaited == 0 {
		return
	}
	for id, pending := range set.calls {
		if pending.leftAt != never && now.since(pending.leftAt) > 2*maxAsyncForwardTime {
			c.removeCall(id)
		}
	}
}
