package watch

import (
	"iter"
	"math/bits"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
)

// Response is etcd's WatchResponse, before it is encoded. It has either all of its watch's events
// of a revision or none of them. It does not copy the events: it points into a queue of events,
// which other responses share.
//
// ID identifies the watch. Created and Canceled say that the response announces the watch's
// creation or its end. Compacted and Reason are etcd's fields compact_revision and cancel_reason,
// which say why a watch was canceled.
type Response struct {
	ID int64
	// Revision goes into the response's header. Unless Created or Canceled is set, it promises that
	// the watch has now been sent all its events up to this revision.
	Revision          int64
	Created, Canceled bool
	Compacted         int64
	Reason            string

	// These are options of the watch. prevKV says that it wants each key's previous value, and
	// fragment that a large response may be split into several messages.
	prevKV, fragment bool
	events           []*Event // the events of the whole queue
	runs             []run    // the parts of events that belong to this response
	bytes            int      // the size of the keys and values of those events
}

// run is the range events[begin:end] of a Response.
type run struct{ begin, end int }

// Progress reports whether r is a progress notification, which has no events and only tells the
// watch's revision.
func (r *Response) Progress() bool { return !r.Created && !r.Canceled && len(r.runs) == 0 }

// Events yields the events in order. Their bytes must not be changed.
func (r *Response) Events() iter.Seq[Event] {
	return func(yield func(Event) bool) {
		for _, run := range r.runs {
			for _, shared := range r.events[run.begin:run.end] {
				e := *shared
				if !r.prevKV {
					e.Prev = nil
				}
				if !yield(e) {
					return
				}
			}
		}
	}
}

// minSharedBytes is the size from which a message refers to a record instead of copying it, so that
// all watches send the same memory. A record is an encoded key and value: the KV or Prev of
// an Event.
const minSharedBytes = 256

// flagBytes is the encoded size of a bool field that is true: a tag and a value.
const flagBytes = 2

// maxSpareBytes bounds how much an Encoder allocates in advance, for the later responses of one
// call of Encode.
const maxSpareBytes = 16 << 10

// Encoder turns responses into protobuf messages.
//
// One event may go to thousands of watches, so the Encoder avoids copying large values. It gives
// Send each message as a list of parts, which form the message when they are joined. A large record
// is a part of its own, and refers to the event's memory. Everything between such records is
// written into a buffer (message.tail), from which the other parts are cut. The messages of one
// call of Encode share a few such buffers.
type Encoder struct {
	// AppendHeader appends the header of a response, with its tag.
	AppendHeader func(dst []byte, revision int64) []byte
	// FragmentBytes limits the messages of a watch that allows fragments. Each of them is smaller
	// than FragmentBytes, or has only one event.
	FragmentBytes int
	// Send sends one message, which is given as a list of parts. It may keep the parts, but not the
	// list, and must not change them.
	Send func(parts [][]byte) error

	header []byte
}

// Encode sends responses in order.
func (enc *Encoder) Encode(responses []Response) error {
	m := message{parts: make([][]byte, 0, 4)}
	for i := range responses {
		r := &responses[i]
		if i == 0 || r.Revision != responses[i-1].Revision {
			enc.header = enc.AppendHeader(enc.header[:0], r.Revision)
		}

		enc.makeRoom(&m, r, len(responses)-i)
		if err := enc.encode(&m, r); err != nil {
			return err
		}
	}
	return nil
}

// smallFieldsBytes estimates the encoded size of the small fields of a response or of an event.
const smallFieldsBytes = 16

// makeRoom gives m a new buffer if its own is too small for the bytes that encoding r copies.
// remaining is the number of responses left to encode, including r. The new buffer has room for as
// many of them as fit in maxSpareBytes, assuming that all are as large as r.
func (enc *Encoder) makeRoom(m *message, r *Response, remaining int) {
	size := len(enc.header) + smallFieldsBytes
	for e := range r.Events() {
		size += smallFieldsBytes + copiedSize(e.KV) + copiedSize(e.Prev)
	}
	if cap(m.tail) >= size {
		return
	}
	fitting := max(maxSpareBytes/size, 1)
	m.tail = make([]byte, 0, size*min(remaining, fitting))
}

// encode sends r as one message, or as several fragments if its watch allows that and it is
// too large.
func (enc *Encoder) encode(m *message, r *Response) error {
	m.parts, m.tail = m.parts[:0], r.appendHead(m.tail, enc.header)
	headSize := len(m.tail)
	size := headSize
	for e := range r.Events() {
		n := e.messageSize()
		// If the watch allows fragments and this event would make the message too large, send the
		// events so far as a fragment. There must be at least one such event (size > headSize).
		// flagBytes leaves room for the field that marks a fragment.
		if r.fragment && size > headSize && size+fieldSize(n)+flagBytes >= enc.FragmentBytes {
			m.tail = mvccwire.AppendBool(m.tail, etcdfield.WatchResponseFragment, true)
			if err := enc.Send(m.cut()); err != nil {
				return err
			}
			m.parts, m.tail = m.parts[:0], r.appendHead(m.tail, enc.header)
			size = headSize
		}
		size += fieldSize(n)
		m.tail = mvccwire.AppendLength(m.tail, etcdfield.WatchResponseEvents, n)
		// The type PUT is 0 and DELETE is 1, so it is encoded like a bool.
		m.tail = mvccwire.AppendBool(m.tail, etcdfield.EventType, e.Deleted)
		m.add(etcdfield.EventKv, e.KV)
		m.add(etcdfield.EventPrevKv, e.Prev)
	}
	return enc.Send(m.cut())
}

// appendHead appends the encoded header and all other fields of r to b, except the events.
func (r *Response) appendHead(b, header []byte) []byte {
	b = mvccwire.AppendInt(append(b, header...), etcdfield.WatchResponseWatchID, r.ID)
	b = mvccwire.AppendBool(b, etcdfield.WatchResponseCreated, r.Created)
	b = mvccwire.AppendBool(b, etcdfield.WatchResponseCanceled, r.Canceled)
	b = mvccwire.AppendInt(b, etcdfield.WatchResponseCompactRevision, r.Compacted)
	if r.Reason != "" {
		b = mvccwire.AppendBytes(b, etcdfield.WatchResponseCancelReason, []byte(r.Reason))
	}
	return b
}

// message is a protobuf message that is being written. Its bytes are those of parts, which are
// finished, followed by those of tail, to which new fields are appended.
type message struct {
	parts [][]byte
	tail  []byte
}

// add appends a record as a field. A large record becomes a part of its own, and is not copied.
func (m *message) add(field int, record []byte) {
	switch {
	case len(record) >= minSharedBytes:
		m.tail = mvccwire.AppendLength(m.tail, field, len(record))
		m.parts = append(m.cut(), record)
	case len(record) > 0:
		m.tail = mvccwire.AppendBytes(m.tail, field, record)
	}
}

// cut makes the tail a part, and returns the parts. The new tail is empty, and uses the rest of the
// same buffer.
func (m *message) cut() [][]byte {
	if n := len(m.tail); n > 0 {
		m.parts = append(m.parts, m.tail[:n:n])
		m.tail = m.tail[n:]
	}
	return m.parts
}

// copiedSize returns how many bytes of a record message.add copies.
func copiedSize(record []byte) int {
	if len(record) >= minSharedBytes {
		return 0
	}
	return len(record)
}

// messageSize returns the encoded size of e as an mvccpb.Event, without the tag and the length that
// precede it in a response.
func (e *Event) messageSize() int {
	size := fieldSize(len(e.KV)) + fieldSize(len(e.Prev))
	if e.Deleted {
		size += flagBytes
	}
	return size
}

// fieldSize is the encoded size of a protobuf field with n bytes: its tag, the varint of n, and the
// bytes. An empty field is left out.
func fieldSize(n int) int {
	if n == 0 {
		return 0
	}
	// The tag takes one byte, and a varint takes one byte for each 7 bits.
	return 1 + (bits.Len(uint(n))+6)/7 + n
}
