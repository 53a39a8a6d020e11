package etcd

import (
	"context"
	"math"
	"time"

	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
	"flotilla/server/internal/activity"
	"flotilla/server/internal/pace"
)

// This file holds writes back while their keyspace is above its setting write-rate. It decides
// which writes wait, in which line, and how many may wait. Package pace decides for how long.

// rateLine is the pace.Line of a write. A connection has one for each kind of write, so that its
// own flood does not delay its heartbeats.
type rateLine struct {
	conn *conn
	kind writeKind
}

// awaitRate returns once the keyspace's write rate allows a command, which is op with message. If
// it returns an error, the command must not be proposed.
func (c *call) awaitRate(op mvccwire.Op, message, command []byte, arrived time.Time) error {
	if !c.countsForRate(op, command) {
		return nil
	}
	k := c.keyspace
	size := pace.Counted(int64(len(message)))
	if c.server.host.View().WriteRateOf(k.id) == 0 {
		k.tenant.Meter.Paid(size)
		return nil
	}

	size += c.sizeOfKeptValues(command)
	if !k.pacer.TryPay(size) {
		kind := kindOfWrite(op, message, size)
		if kind == lockWrite {
			return nil
		}
		if err := c.waitInLine(rateLine{c.conn, kind}, size, arrived); err != nil {
			return err
		}
	}
	k.tenant.Meter.Paid(size)
	return nil
}

// countsForRate reports whether a command is a put, delete or transaction of the client. The
// transactions of the services Lock and Election count only if they store more than a lock needs,
// or give a leader's key a new value.
func (c *call) countsForRate(op mvccwire.Op, command []byte) bool {
	return c.needsSlot || c.proclaims || (op == mvccwire.OpTxn && mvcc.DemandOf(command).Size > maxLockBytes)
}

// sizeOfKeptValues returns the size of the values that a command stores again, as a put with
// ignore_value does. It is 0 at a node without a replica, which does not know them.
func (c *call) sizeOfKeptValues(command []byte) int64 {
	kept := mvcc.DemandOf(command).Kept
	if len(kept) == 0 {
		return 0
	}
	m := c.server.node.Store().Lookup(c.keyspace.id)
	if m == nil {
		return 0
	}
	size, _ := m.Weigh(kept) // a replica that cannot be read is as good as none
	return size
}

// waitInLine waits until the write has paid for size bytes, but at most for a request's timeout.
func (c *call) waitInLine(line rateLine, size int64, arrived time.Time) error {
	k := c.keyspace
	memory := c.heldMemory()
	if !c.takeRoomToWait(line, memory) {
		return c.tooMany(activity.Rate)
	}
	defer c.paced().add(-1)
	defer c.pacedMemory().add(-memory)

	ctx, cancel := context.WithTimeout(c.ctx, c.server.cfg.requestTimeout())
	defer cancel()
	defer context.AfterFunc(k.ctx, cancel)()
	c.stopwatch.Enter(diagnose.Rate)
	began := time.Now()
	err := k.pacer.Pay(ctx, line, size, line.kind == leasedWrite)
	k.tenant.Meter.WaitedForRate(time.Since(began))
	if err != nil {
		// These are the keyspace's slowest writes, so its times would flatter it without them.
		k.tenant.Meter.Wrote(time.Since(arrived))
	}
	switch {
	case err == nil:
		// The keyspace may have been suspended meanwhile, perhaps because of these very writes.
		return c.accessDenied(k)
	case c.ctx.Err() != nil:
		return c.ctx.Err()
	case k.ctx.Err() != nil:
		return context.Cause(k.ctx)
	}
	return c.tooMany(activity.Rate)
}

// heldMemory returns what a unary call holds of the memory budget once it has read its request.
func (c *call) heldMemory() int {
	held := requestMemory + c.memory.Size()
	if c.window != nil {
		held += c.window.reservation.Size()
	}
	return int(held)
}

// takeRoomToWait counts a write that holds so much memory among the waiting ones, unless there are
// too many.
func (c *call) takeRoomToWait(line rateLine, memory int) bool {
	k := c.keyspace
	// No flood keeps out the first waiting write of a keyspace, or a line's first small one.
	if k.paced.amount.Load() == 0 || (line.kind != largeWrite && !k.pacer.IsWaiting(line)) {
		c.paced().add(1)
		c.pacedMemory().add(memory)
		return true
	}

	// A connection leaves as much of the keyspace's room free as it holds.
	held := int(c.conn.usage.pacedMemory.amount.Load())
	if !k.pacedMemory.fits(held+memory) || !c.paced().take(1) {
		return false
	}
	if !c.pacedMemory().take(memory) {
		c.paced().add(-1)
		return false
	}
	return true
}

func (c *call) paced() gaugePair { return gaugePair{&c.conn.usage.paced, &c.keyspace.paced} }

func (c *call) pacedMemory() gaugePair {
	return gaugePair{&c.conn.usage.pacedMemory, &c.keyspace.pacedMemory}
}

// pacedPart returns the part of a limit on requests that waiting writes may take.
func pacedPart(limit int) int { return limit - limit/4 }

// pacedMemoryFor returns the memory that waiting writes may hold under a limit on the bytes of
// requests. It fits into an int on any platform.
func pacedMemoryFor(requestBytes int) int {
	return requestCopies * min(pacedPart(requestBytes), math.MaxInt/requestCopies)
}
