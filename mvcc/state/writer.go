package state

import (
	"bufio"
	"encoding/binary"
	"io"

	"flotilla/mvcc/mvccwire"
)

const bufferBytes = 64 << 10

// Writer writes a stream. After an error every call returns that error.
type Writer struct {
	w     *bufio.Writer
	rules rules
	body  []byte
	err   error
	// continued says that another Writer has seen the users and roles.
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

// ContinueWriter returns a Writer that goes on with a stream after its users and roles, where
// another has paused.
func ContinueWriter(to io.Writer, h Head) *Writer {
	return &Writer{w: bufio.NewWriterSize(to, bufferBytes), rules: rules{head: h}, continued: true}
}

// User writes the next user. Names rise.
func (w *Writer) User(u User) error {
	w.body = u.Append(w.body)
	return w.frame(frameUser, nil, w.rules.admitUser(u))
}

// Role writes the next role. Names rise.
func (w *Writer) Role(r Role) error {
	w.body = r.Append(w.body)
	return w.frame(frameRole, nil, w.rules.admitRole(r))
}

// Lease writes the next lease. Ids rise as signed numbers.
func (w *Writer) Lease(l Lease) error {
	w.body = mvccwire.AppendInt(mvccwire.AppendInt(w.body, leaseID, l.ID), leaseTTL, l.TTL)
	w.body = mvccwire.AppendInt(w.body, leaseStamp, int64(l.Stamp))
	return w.frame(frameLease, nil, w.rules.admitLease(l))
}

// Record writes the next record. It may be one that the compaction has made obsolete, or name a
// lease that is gone.
func (w *Writer) Record(r Record) error {
	w.body = mvccwire.AppendInt(mvccwire.AppendInt(w.body, recordRevision, r.Revision), recordSub, r.Sub)
	w.body = mvccwire.AppendBool(w.body, recordDeleted, r.Deleted)
	w.body = mvccwire.AppendLength(w.body, recordKV, len(r.KV))
	return w.frame(frameRecord, r.KV, w.rules.admitRecord(r))
}

// Part writes the next staged part of a linked keyspace. Indexes rise.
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

// frame writes w.body and tail as one frame, unless they are invalid.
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
