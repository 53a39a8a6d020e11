package state

import (
	"bufio"
	"encoding/binary"
	"io"

	"flotilla/internal/format/mvccwire"
)

const bufferBytes = 64 << 10

// Writer writes the state of a keyspace as a stream. After an error every call returns that error.
//
// A stream is a magic string followed by frames, each of which has a kind, a length and a body. The
// first frame is the head, with the values that exist once per keyspace. The last frame marks the
// end. In between is one frame for each item: a user, a role, a lease, a record or a staged part.
//
// Each method encodes its item into the buffer body, checks the item against the head and the item
// before it (w.rules), and passes the result of that check to writeFrame. So the Writer fails
// rather than write an item out of order.
type Writer struct {
	w     *bufio.Writer
	rules rules
	body  []byte
	err   error
	// continued is set if another Writer has written the users and roles. Close then skips the
	// check that somebody can administer the keyspace, because that check needs them.
	continued bool
}

// NewWriter writes the beginning of a stream, up to the head h, and returns a Writer for the items.
func NewWriter(to io.Writer, h Head) *Writer {
	w := &Writer{
		w:     bufio.NewWriterSize(to, bufferBytes),
		rules: rules{head: h},
		body:  h.Append(nil),
	}
	w.write([]byte(h.magic()))
	w.err = w.writeFrame(frameHead, nil, h.check())
	return w
}

// ContinueWriter returns a Writer for the rest of a stream that another Writer has begun and left
// with Pause. That Writer must have written all users and roles.
func ContinueWriter(to io.Writer, h Head) *Writer {
	return &Writer{w: bufio.NewWriterSize(to, bufferBytes), rules: rules{head: h}, continued: true}
}

// User writes the next user. Users must come in the order of their names.
func (w *Writer) User(u User) error {
	w.body = u.Append(w.body)
	return w.writeFrame(frameUser, nil, w.rules.admitUser(u))
}

// Role writes the next role. Roles must come in the order of their names.
func (w *Writer) Role(r Role) error {
	w.body = r.Append(w.body)
	return w.writeFrame(frameRole, nil, w.rules.admitRole(r))
}

// Lease writes the next lease. Leases must come in the order of their ids, as signed numbers.
func (w *Writer) Lease(l Lease) error {
	w.body = mvccwire.AppendInt(mvccwire.AppendInt(w.body, leaseID, l.ID), leaseTTL, l.TTL)
	w.body = mvccwire.AppendInt(w.body, leaseStamp, int64(l.Stamp))
	return w.writeFrame(frameLease, nil, w.rules.admitLease(l))
}

// Record writes the next record, which is one change of a key. It accepts a record that a
// compaction has made obsolete, and one that names a lease which does not exist any more.
func (w *Writer) Record(r Record) error {
	w.body = mvccwire.AppendInt(mvccwire.AppendInt(w.body, recordRevision, r.Revision), recordSub, r.Sub)
	w.body = mvccwire.AppendBool(w.body, recordDeleted, r.Deleted)
	w.body = mvccwire.AppendLength(w.body, recordKV, len(r.KV))
	return w.writeFrame(frameRecord, r.KV, w.rules.admitRecord(r))
}

// Part writes the next staged part. A keyspace that follows another cluster receives a large
// revision in parts, and stages (stores) them until all have arrived. Parts must come in the order
// of their indexes.
func (w *Writer) Part(index int64, body []byte) error {
	w.body = mvccwire.AppendLength(mvccwire.AppendInt(w.body, partIndex, index), partBody, len(body))
	return w.writeFrame(framePart, body, w.rules.admitPart(index, body))
}

// Close ends the stream. It leaves the underlying writer open.
func (w *Writer) Close() error {
	var invalidErr error
	if !w.continued {
		invalidErr = w.rules.admitEnd()
	}
	w.err = w.writeFrame(frameEnd, nil, invalidErr)
	return w.Pause()
}

// Pause flushes the buffered frames to the underlying writer without ending the stream.
// ContinueWriter can write the rest.
func (w *Writer) Pause() error {
	if w.err == nil {
		w.err = w.w.Flush()
	}
	return w.err
}

// writeFrame writes one frame, whose body is w.body followed by tail. A large value is passed as
// tail, which saves copying it into w.body. invalidErr is the result of checking the item. If it is
// not nil, nothing is written, and it becomes the Writer's error.
func (w *Writer) writeFrame(kind byte, tail []byte, invalidErr error) error {
	if w.err == nil {
		w.err = invalidErr
	}
	w.write(binary.AppendUvarint(append(w.w.AvailableBuffer(), kind), uint64(len(w.body)+len(tail))))
	w.write(w.body)
	w.write(tail)
	w.body = w.body[:0]
	return w.err
}

func (w *Writer) write(b []byte) {
	if w.err == nil {
		_, w.err = w.w.Write(b)
	}
}
