package quictransport

import (
	"sync"

	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// appendLaneSet holds the append lanes of a connection to a peer. These are the QUIC streams that
// carry Raft's messages with log entries. Each message takes the small lane or the bulk lane, and
// the receiver restores each group's order (appendOrder).
//
// A sender never waits for the network. sendAppends encodes its messages into frames in the lane's
// outbox, which is a buffer, and wakes the lane's goroutine. That goroutine, writeAppends, writes
// the frames to the stream. One mutex guards the outboxes of all lanes, so that a batch of messages
// is queued whole or not at all.
type appendLaneSet struct {
	mu    sync.Mutex
	lanes [appendLanes]appendLane
	// lastInBulk has the groups whose latest message took the bulk lane, with the number of its
	// frame.
	lastInBulk map[wire.GroupID]uint64
}

// appendLane is one lane of an appendLaneSet.
type appendLane struct {
	queuedLane
	// taken counts the frames that the writer has taken from box.
	taken uint64
}

func (s *appendLaneSet) init() {
	for i := range s.lanes {
		s.lanes[i].wake = make(chan struct{}, 1)
	}
	s.lastInBulk = map[wire.GroupID]uint64{}
}

// backlog returns the size of the frames that are queued or being written, in both lanes.
func (s *appendLaneSet) backlog() int { return s.lanes[smallLane].backlog + s.lanes[bulkLane].backlog }

// lastFrame returns the number of the newest frame that was queued.
func (l *appendLane) lastFrame() uint64 { return l.taken + uint64(l.box.Frames()) }

// add queues m. Unless after is 0, the receiver is told to handle that frame of the other lane
// first.
func (l *appendLane) add(m *wire.Message, after uint64) {
	// Count what the outbox really grows by, which includes any frame header.
	before := l.box.Len()
	if after != 0 {
		l.box.AddNotice(framing.Notice{Kind: framing.NoticeAfter, Seq: after})
	}
	l.box.AddMessage(m)
	l.backlog += l.box.Len() - before
}

// addBySize queues m in the lane for its size, and returns the index of that lane.
func (s *appendLaneSet) addBySize(m *wire.Message) int {
	small, bulk := &s.lanes[smallLane], &s.lanes[bulkLane]
	bulkFrame, wasInBulk := s.lastInBulk[m.Group]
	if !isBulk(m.Size(), small.backlog) {
		small.add(m, bulkFrame)
		delete(s.lastInBulk, m.Group)
		return smallLane
	}

	if wasInBulk {
		bulk.add(m, 0)
	} else {
		bulk.add(m, small.lastFrame())
	}
	s.lastInBulk[m.Group] = bulk.lastFrame()
	return bulkLane
}

// addByGroup is like addBySize for a peer that cannot restore the order. A group then always uses
// the same lane. Its id is multiplied by 2^64 divided by the golden ratio (Fibonacci hashing),
// which spreads the ids evenly.
func (s *appendLaneSet) addByGroup(m *wire.Message) int {
	index := int(uint64(m.Group) * 0x9e3779b97f4a7c15 >> 32 % appendLanes)
	s.lanes[index].add(m, 0)
	return index
}

// hasRoomForAppends reports whether a batch of that size may be queued. The caller holds the mutex.
func (c *conn) hasRoomForAppends(size int) bool {
	set, limit := &c.appends, c.t.limits.LaneBytes
	if !exceedsLimit(set.backlog(), size, limit) {
		return true
	}
	// Empty lanes accept a batch above the limit. The small lane keeps its reserve even then.
	smallBacklog := set.lanes[smallLane].backlog
	return c.hasBulkLanes() && !isBulk(size, smallBacklog) && smallBacklog+size <= smallReserve(limit)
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
	if !c.hasRoomForAppends(size) {
		set.mu.Unlock()
		c.t.counters.lanes[framing.LaneAppend].dropped.Add(uint64(len(msgs)))
		return c.overloaded("append lanes")
	}

	var touched [appendLanes]bool
	for i := range msgs {
		if c.hasBulkLanes() {
			touched[set.addBySize(&msgs[i])] = true
		} else {
			touched[set.addByGroup(&msgs[i])] = true
		}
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
		lane.taken += uint64(out.Frames())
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
			lane.backlog -= len(frame)
			set.mu.Unlock()
		}
		out.Reset()
	}
}
