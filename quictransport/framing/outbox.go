package framing

import (
	"flotilla/epoch"
	"flotilla/raft/wire"
)

// Outbox collects the frames that wait to be written to one stream of a connection. It keeps them
// one after the other in a single buffer. Such a stream is called a lane. An Outbox is not safe for
// concurrent use, and is guarded by the mutex of its lane.
//
// A frame is a head followed by elements. An element is a Raft message, or an Item of a request
// that is forwarded to another node. Each new element joins the last frame until that is full.
//
// At first, space is only reserved for the head. Sealed fills it in just before the frame is
// written. So the head has the final count of elements, and the sender's epochs at that moment, by
// which a receiver refuses an outdated sender.
type Outbox struct {
	buf    []byte
	frames []pendingFrame
	// entries counts the log entries in the last frame.
	entries int
}

// pendingFrame is one frame in an outbox; it ends where the next begins.
type pendingFrame struct {
	start, count int
	// closed says that no element may be added.
	closed bool
}

// makeRoom makes sure that the last frame has space for an element with the given size and number
// of log entries. It begins a new frame if necessary. frameTarget is the size at which a frame is
// full.
func (o *Outbox) makeRoom(size, entries int) {
	if n := len(o.frames); n > 0 {
		f := o.frames[n-1]
		fits := len(o.buf)-f.start+size <= frameTarget &&
			f.count < wire.MaxBatchMessages &&
			o.entries+entries <= wire.MaxBatchEntries
			// An element that exceeds the limits on its own still goes into an empty frame.
		if !f.closed && (fits || f.count == 0) {
			o.entries += entries
			return
		}
	}
	o.frames = append(o.frames, pendingFrame{start: len(o.buf)})
	o.buf = appendHead(o.buf)
	o.entries = entries
}

// countElement counts the element that the caller has just appended to buf, after a call of
// makeRoom.
func (o *Outbox) countElement() { o.frames[len(o.frames)-1].count++ }

// AddMessage appends one message.
func (o *Outbox) AddMessage(m *wire.Message) {
	o.makeRoom(m.Size(), len(m.Entries))
	o.buf = wire.AppendMessage(o.buf, m)
	o.countElement()
}

// AddItem appends one item of a forwarded request or its reply.
func (o *Outbox) AddItem(it *Item) {
	o.makeRoom(it.Size(), 0)
	o.buf = it.Append(o.buf)
	o.countElement()
}

// AddNotice appends a separate frame that carries n.
func (o *Outbox) AddNotice(n Notice) {
	o.frames = append(o.frames, pendingFrame{start: len(o.buf), closed: true})
	o.buf = appendNotice(o.buf, n)
}

// AddFrame appends a separate frame of count encoded elements. A frame without elements is a
// beacon, which only shows that the sender is alive.
func (o *Outbox) AddFrame(count int, elements []byte) {
	o.frames = append(o.frames, pendingFrame{start: len(o.buf), count: count, closed: true})
	o.buf = append(appendHead(o.buf), elements...)
}

// Len returns the total size of the frames.
func (o *Outbox) Len() int { return len(o.buf) }

// Frames returns the number of frames.
func (o *Outbox) Frames() int { return len(o.frames) }

// Bytes returns all frames. The result is valid until o is changed. Call Sealed for each frame
// before writing them.
func (o *Outbox) Bytes() []byte { return o.buf }

// Elements returns how many elements frame i has, and their bytes. The bytes are valid until o is
// changed.
func (o *Outbox) Elements(i int) (count int, elements []byte) {
	return o.frames[i].count, o.frame(i)[headBytes:]
}

// frame returns frame i.
func (o *Outbox) frame(i int) []byte {
	end := len(o.buf)
	if i+1 < len(o.frames) {
		end = o.frames[i+1].start
	}
	return o.buf[o.frames[i].start:end]
}

// Sealed stamps frame i with the epochs s, completes its head and returns it, ready to be written.
// The result is valid until the next change.
func (o *Outbox) Sealed(i int, s epoch.Stamp) []byte {
	frame := o.frame(i)
	setCount(frame, o.frames[i].count)
	seal(frame, s)
	return frame
}

// Reset empties o. It keeps the buffer for reuse, unless that has grown beyond keepBuffer bytes.
func (o *Outbox) Reset() {
	if cap(o.buf) > keepBuffer {
		o.buf = nil
	}
	o.buf, o.frames, o.entries = o.buf[:0], o.frames[:0], 0
}
