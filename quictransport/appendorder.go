package quictransport

import (
	"bytes"
	"maps"
	"slices"
	"sync"

	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// appendOrder gives the Handler each group's appends in the order in which the peer has sent them,
// although they arrive on two lanes. Raft would reject an append that has overtaken another, and
// the leader would then send everything in flight again.
//
// Whenever a group changes lanes, the sender puts a framing.NoticeAfter before its message. The
// notice names a frame of the other lane that must be handled first. If that has not happened yet,
//   - the reader of the bulk lane waits, since the small lane is never far behind;
//   - the reader of the small lane parks that group's messages, and goes on with the others.
//
// For example, group 7 sends a large append in bulk frame 12, and then a small one. The small one
// arrives first, and is parked. The reader of the bulk lane hands it on right after frame 12.
//
// Invariants:
//   - A notice names a frame that was queued before it, so the readers cannot wait for each other.
//   - A group stays in waitsFor until the Handler has got all its parked messages.
type appendOrder struct {
	// progress is signalled when the lane with that index has handled a frame.
	progress [appendLanes]chan struct{}

	mu sync.Mutex
	// handled is the last frame of each lane that was handed on, parked or refused.
	handled [appendLanes]uint64
	// waitsFor has the groups with parked messages, and the bulk frame that their newest waits for.
	waitsFor map[wire.GroupID]uint64
	// parked has the messages that wait for each bulk frame, and parkedBytes their total cost.
	parked      map[uint64][]wire.Message
	parkedBytes int
}

func (o *appendOrder) init() {
	for i := range o.progress {
		o.progress[i] = make(chan struct{}, 1)
	}
	o.waitsFor = map[wire.GroupID]uint64{}
	o.parked = map[uint64][]wire.Message{}
}

// parkingCost returns the memory that is counted for a parked message.
func parkingCost(m *wire.Message) int {
	const perMessage, perEntry = 256, 64
	return m.Size() + perMessage + perEntry*len(m.Entries)
}

// inOrder returns those messages of an append frame that the Handler may get now. It may wait for
// the other lane, and returns none if the connection ends meanwhile.
func (l *laneReader) inOrder(msgs []wire.Message) []wire.Message {
	o, after := &l.c.order, l.after
	l.after = 0
	if l.index == bulkLane {
		if !l.c.awaitLane(smallLane, func() bool { return o.handled[smallLane] >= after }) {
			return nil
		}
		return msgs
	}
	if !l.c.awaitLane(bulkLane, func() bool { return o.parkedBytes < maxParkedBytes }) {
		return nil
	}
	return o.parkEarly(msgs, after)
}

// awaitLane waits until the progress of an append lane makes ready true. It calls ready with the
// mutex of c.order held, and reports false if the connection ends first.
func (c *conn) awaitLane(index int, ready func() bool) bool {
	for {
		c.order.mu.Lock()
		done := ready()
		c.order.mu.Unlock()
		if done {
			return true
		}
		if !c.await(c.order.progress[index]) {
			return false
		}
	}
}

// parkEarly parks those messages of a small frame that have overtaken a bulk frame, and returns the
// others. after is the bulk frame that the first message follows, or 0.
func (o *appendOrder) parkEarly(msgs []wire.Message, after uint64) []wire.Message {
	o.mu.Lock()
	defer o.mu.Unlock()
	if after > o.handled[bulkLane] {
		o.waitsFor[msgs[0].Group] = after
	}
	if len(o.waitsFor) == 0 {
		return msgs
	}
	return slices.DeleteFunc(msgs, func(m wire.Message) bool {
		frame, isEarly := o.waitsFor[m.Group]
		if isEarly {
			o.park(m, frame)
		}
		return isEarly
	})
}

// park keeps m until a bulk frame is handled. It copies the entries, which would otherwise keep
// their whole frame in memory. The caller holds the mutex.
func (o *appendOrder) park(m wire.Message, frame uint64) {
	m.Entries = slices.Clone(m.Entries)
	for i := range m.Entries {
		m.Entries[i].Data = bytes.Clone(m.Entries[i].Data)
	}
	o.parked[frame] = append(o.parked[frame], m)
	o.parkedBytes += parkingCost(&m)
}

// finishAppendFrame hands on the messages that have waited for the reader's current frame, and then
// records that frame as handled. More may be parked while the Handler runs, hence the loop.
func (l *laneReader) finishAppendFrame() {
	for {
		due := l.c.order.takeParked(l.index, l.seq)
		if len(due) == 0 {
			return
		}
		l.c.t.handler.HandleMessages(l.c.peer, due)
	}
}

// takeParked returns the messages that wait for a frame. If there are none, that frame is handled.
func (o *appendOrder) takeParked(lane uint8, frame uint64) []wire.Message {
	o.mu.Lock()
	defer o.mu.Unlock()
	if lane == bulkLane {
		if due := o.parked[frame]; len(due) > 0 {
			delete(o.parked, frame)
			for i := range due {
				o.parkedBytes -= parkingCost(&due[i])
			}
			return due
		}
		maps.DeleteFunc(o.waitsFor, func(_ wire.GroupID, awaited uint64) bool { return awaited == frame })
	}
	o.handled[lane] = frame
	syncutil.Notify(o.progress[lane])
	return nil
}
