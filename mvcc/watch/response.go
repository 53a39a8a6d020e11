package watch

import (
	"encoding/binary"
	"iter"
	"math/bits"
)

// Response is etcd's WatchResponse. It holds whole revisions.
type Response struct {
	ID int64
	// Revision belongs in the header. Unless Created or Canceled is set, the watch has now had all its events up to it.
	Revision          int64
	Created, Canceled bool
	Compacted         int64
	Reason            string

	prevKV, fragment bool
	events           []*Event // of the whole queue
	runs             []run    // the parts of events that belong to this response
	bytes            int
}

type run struct{ begin, end int }

// Progress reports whether r is a progress notification.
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

// The fields of etcdserverpb.WatchResponse and mvccpb.Event.
const (
	fieldID        = 2
	fieldCreated   = 3
	fieldCanceled  = 4
	fieldCompacted = 5
	fieldReason    = 6
	fieldFragment  = 7
	fieldEvents    = 11

	fieldDeleted = 1
	fieldKV      = 2
	fieldPrev    = 3
)

// Encode passes r to send as a protobuf message that begins with header, the encoded field 1. If the watch allows fragments,
// each message is below fragmentBytes or has one event. send may keep the messages.
func (r *Response) Encode(header []byte, fragmentBytes int, send func([]byte) error) error {
	const flagBytes = 2
	room := 0
	for e := range r.Events() {
		room += bytesSize(e.messageSize())
	}
	if r.fragment {
		room = min(room, fragmentBytes)
	}
	m := r.begin(header, room)
	bare := len(m)
	for e := range r.Events() {
		size := e.messageSize()
		if r.fragment && len(m) > bare && len(m)+bytesSize(size)+flagBytes >= fragmentBytes {
			if err := send(appendFlag(m, fieldFragment, true)); err != nil {
				return err
			}
			m = r.begin(header, room)
		}
		m = appendFlag(appendLength(m, fieldEvents, size), fieldDeleted, e.Deleted)
		m = appendBytes(appendBytes(m, fieldKV, e.KV), fieldPrev, e.Prev)
	}
	return send(m)
}

// begin returns a message without events, with room for them.
func (r *Response) begin(header []byte, room int) []byte {
	m := append(make([]byte, 0, len(header)+16+room), header...)
	m = appendNumber(m, fieldID, r.ID)
	m = appendFlag(appendFlag(m, fieldCreated, r.Created), fieldCanceled, r.Canceled)
	return appendBytes(appendNumber(m, fieldCompacted, r.Compacted), fieldReason, []byte(r.Reason))
}

func (e *Event) messageSize() int {
	size := bytesSize(len(e.KV)) + bytesSize(len(e.Prev))
	if e.Deleted {
		size += 2
	}
	return size
}

// bytesSize is what appendBytes adds for n bytes.
func bytesSize(n int) int {
	if n == 0 {
		return 0
	}
	return 1 + (bits.Len(uint(n))+6)/7 + n
}

func appendFlag(m []byte, field byte, set bool) []byte {
	if !set {
		return m
	}
	return appendNumber(m, field, 1)
}

func appendNumber(m []byte, field byte, n int64) []byte {
	if n == 0 {
		return m
	}
	return binary.AppendUvarint(append(m, field<<3), uint64(n))
}

func appendLength(m []byte, field byte, n int) []byte {
	return binary.AppendUvarint(append(m, field<<3|2), uint64(n))
}

func appendBytes(m []byte, field byte, b []byte) []byte {
	if len(b) == 0 {
		return m
	}
	return append(appendLength(m, field, len(b)), b...)
}
