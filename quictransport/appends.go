package quictransport

import (
	"sync"

	"github.com/quic-go/quic-go"

	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// appendLaneSet holds the append lanes of a connection to a peer. These are the QUIC streams that
// carry Raft's messages with log entries. A group always uses the same lane (laneOf), so its
// messages stay in order.
//
// A sender never waits for the network. sendAppends encodes its messages into frames in the lane's
// outbox, which is a buffer, and wakes the lane's goroutine. That goroutine, writeAppends, writes
// the frames to the stream. One mutex guards the outboxes of all lanes, so that a batch of messages
// is queued whole or not at all.
type appendLaneSet struct {
	mu sync.Mutex
	// bytes is the size of the frames that are queued or being written, in all lanes together.
	bytes int
	lanes [appendLanes]appendLane
}

// appendLane is one stream, with the frames that wait for its writer.
type appendLane struct {
	box    framing.Outbox // guarded by the set's mutex
	wake   chan struct{}
	stream *quic.SendStream
	// stall lets the transport notice a write to the stream that hangs.
	stall stallWatch
}

// laneOf returns the index of a group's append lane. It multiplies the id by 2^64 divided by the
// golden ratio (Fibonacci hashing), which spreads the ids evenly over the lanes.
func laneOf(g wire.GroupID) int {
	return int(uint64(g) * 0x9e3779b97f4a7c15 >> 32 % appendLanes)
}

// sendAppends queues msgs, all of them or none. It does not block and, once the buffers have grown,
// allocates nothing.
func (c *conn) sendAppends(msgs []wire.Message) error {
	size := 0
	for i := range msgs {
		msgSize := msgs[i].Size()
		if msgSize > framing.MaxElement {
			return c.tooLarge("append", msgSize, framing.MaxElement)
		}
		size += msgSize
	}

	set := &c.appends
	set.mu.Lock()
	// Refuse the batch if it would take the queued bytes above LaneBytes. If nothing is queued,
	// accept even a batch that is larger than that limit, since it could never be sent otherwise.
	if set.bytes > 0 && set.bytes+size > c.t.limits.LaneBytes {
		set.mu.Unlock()
		c.t.counters.lanes[framing.LaneAppend].dropped.Add(uint64(len(msgs)))
		return c.overloaded("append lanes")
	}

	var touched [appendLanes]bool
	for i := range msgs {
		at := laneOf(msgs[i].Group)
		box := &set.lanes[at].box
		// Count what the outbox really grows by, which includes any frame header.
		before := box.Len()
		box.AddMessage(&msgs[i])
		set.bytes += box.Len() - before
		touched[at] = true
	}

	set.mu.Unlock()
	for i := range touched {
		if touched[i] {
			syncutil.Notify(set.lanes[i].wake)
		}
	}
	return nil
}

// writeAppends is the writer goroutine of append lane i.
func (c *conn) writeAppends(i int) {
	set := &c.appends
	lane := &set.lanes[i]
	var out framing.Outbox // owned by this goroutine, swapped with the lane's
	for c.await(lane.wake) {
		set.mu.Lock()
		// Take the queued frames, and leave an empty outbox for the senders to fill meanwhile.
		out, lane.box = lane.box, out
		set.mu.Unlock()
		for f := range out.Frames() {
			// Sealed completes the frame's header with this node's current epochs (Stamp), by which
			// the receiver recognizes a sender that has missed a change of group 0's leader.
			frame := out.Sealed(f, c.t.cfg.Fence.Stamp())
			if !c.write(lane.stream, &lane.stall, frame) {
				return
			}
			c.t.counters.lanes[framing.LaneAppend].sent(len(frame))
			set.mu.Lock()
			set.bytes -= len(frame)
			set.mu.Unlock()
		}
		out.Reset()
	}
}
