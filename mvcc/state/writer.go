package state

import (
	"bufio"
	"encoding/binary"
	"io"

	"flotilla/mvcc/mvccwire"
)

const bufferBytes = 64 << 10

// Writer writes the state of a keyspace as a stream. After an error every call returns that error.
//
// A stream is a magic string followed by frames, each of which has a kind, a length and a body. The
// first frame is the head, and the last marks the end. In between is one frame for each user, role,
// lease, record and staged part. The Writer checks each item against the head and the item before
// it (rules), so it fails rather than write an item out of order.
type Writer struct {
	w     *bufio.Writer
	rules rules
	body  []byte
	err   error
	// continued says that another Writer has written the users and roles. Close then skips the
	// check that needs them, namely that somebody can administer the keyspace.
	continued bool
}

// NewWriter begins a stream with its head.
func NewWriter(to io.Writer, h Head) *Writer {
	w := &Writer{
		w:     bufio.NewWriterSize(to, bufferBytes),
		rules: rules{head: h},
		body:  h.Append(nil),
	}
	w.write([]byte(h.magic()))
	w.err = w.frame(frameHead, nil, h.check())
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
	return w.frame(frameUser, nil, w.rules.admitUser(u))
}

// Role writes the next role. Roles must come in the order of their names.
func (w *Writer) Role(r Role) error {
	w.body = r.Append(w.body)
	return w.frame(frameRole, nil, w.rules.admitRole(r))
}

// Lease writes the next lease. Leases must come in the order of their ids, as signed numbers.
func (w *Writer) Lease(l Lease) error {
	w.body = mvccwire.AppendInt(mvccwire.AppendInt(w.body, leaseID, l.ID), leaseTTL, l.TTL)
	w.body = mvccwire.AppendInt(w.body, leaseStamp, int64(l.Stamp))
	return w.frame(frameLease, nil, w.rules.admitLease(l))
}

// Record writes the next record, which is one change of a key. The record may be one that the
// compaction has made obsolete, and it may name a lease that is gone.
func (w *Writer) Record(r Record) error {
	w.body = mvccwire.AppendInt(mvccwire.AppendInt(w.body, recordRevision, r.Revision), recordSub, r.Sub)
	w.body = mvccwire.AppendBool(w.body, recordDeleted, r.Deleted)
	w.body = mvccwire.AppendLength(w.body, recordKV, len(r.KV))
	return w.frame(frameRecord, r.KV, w.rules.admitRecord(r))
}

// Part writes the next staged part. A keyspace that follows a source gets a large revision in
// parts, and stages them until it has all. Parts must come in the order of their indexes.
func (w *Writer) Part(index int64, body []byte) error {
	w.body = mvccwire.AppendLength(mvccwire.AppendInt(w.body, partIndex, index), partBody, len(body))
	return w.frame(framePart, body, w.rules.admitPart(index, body))
}

// Close ends the stream. It leaves the underlying writer open.
func (w *Writer) Close() error {
	var invalidErr error
	if !w.continued {
		invalidErr = w.rules.admitEnd()
	}
	w.err = w.frame(frameEnd, nil, invalidErr)
	return w.Pause()
}

// Pause passes on all that was written, and leaves the stream without an end.
func (w *Writer) Pause() error {
	if w.err == nil {
		w.err = w.w.Flush()
	}
	return w.err
}

// frame writes w.body and tail as one frame. invalidErr is the result of checking the item. If it
// is not nil, nothing is written, and it becomes the Writer's error.
func (w *Writer) frame(kind byte, tail []byte, invalidErr error) error {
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
