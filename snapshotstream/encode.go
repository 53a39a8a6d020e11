package snapshotstream

import (
	"crypto/sha256"
	"fmt"
	"hash"
	"io"

	"flotilla/internal/util/assert"
)

// chunker cuts the body of a snapshot into chunks and writes them to w. It buffers one chunk at a
// time. Each chunk is written as a record: a prefix of ChunkLead bytes with its offset, length and
// checksum, and then its data. sum is the SHA-256 of the whole body, without the prefixes.
type chunker struct {
	w      io.Writer
	record []byte // the current record: space for the prefix, and the data gathered so far
	full   int    // length of a full record
	offset uint64 // where in the body the current record's data begins
	sum    hash.Hash
	err    error // the first failure; it is permanent
}

func newChunker(w io.Writer, size uint32) *chunker {
	return &chunker{
		w:      w,
		record: make([]byte, ChunkLead, ChunkLead+MinChunk),
		full:   ChunkLead + int(size),
		sum:    sha256.New(),
	}
}

// length returns the bytes of the body written so far.
func (c *chunker) length() uint64 { return c.offset + uint64(len(c.record)-ChunkLead) }

// Write buffers p and writes out each chunk that becomes full.
func (c *chunker) Write(p []byte) (int, error) {
	written := 0
	for len(p) > 0 && c.err == nil {
		n := min(len(p), c.full-len(c.record))
		// the buffer starts small, since many snapshots are tiny
		if len(c.record)+n > cap(c.record) {
			c.record = append(make([]byte, 0, c.full), c.record...)
		}
		c.record = append(c.record, p[:n]...)
		p, written = p[n:], written+n
		if len(c.record) == c.full {
			c.flush()
		}
	}
	return written, c.err
}

// flush writes the record out, if it holds anything.
func (c *chunker) flush() {
	n := len(c.record) - ChunkLead
	if n == 0 || c.err != nil {
		return
	}
	sealChunk(c.record, c.offset)
	c.sum.Write(c.record[ChunkLead:])
	if _, err := c.w.Write(c.record); err != nil {
		c.err = fmt.Errorf("write chunk at byte %d of a snapshot: %w", c.offset, err)
		return
	}
	c.offset += uint64(n)
	c.record = c.record[:ChunkLead]
}

// finish writes the last chunk out and returns the checksum of the body.
func (c *chunker) finish() ([sha256.Size]byte, error) {
	c.flush()
	return [sha256.Size]byte(c.sum.Sum(nil)), c.err
}

// Encoder writes a snapshot whose header is known in advance. A snapshot is a header, the body in
// chunks, and a trailer. The header has the body's length, and an ID that is derived from the
// body's hash. The Encoder writes the trailer only if the body matches both. It buffers one chunk
// and is not safe for concurrent use.
type Encoder struct {
	header Header
	body   *chunker
	closed bool
}

// NewEncoder writes h and returns an Encoder for the body. It returns ErrHeader if h is invalid, or
// the error of w.
func NewEncoder(w io.Writer, h Header) (*Encoder, error) {
	if err := h.Validate(); err != nil {
		return nil, err
	}
	if _, err := w.Write(AppendHeader(nil, &h)); err != nil {
		return nil, fmt.Errorf("write header of snapshot %s: %w", h.ID, err)
	}
	return &Encoder{header: h, body: newChunker(w, h.ChunkSize)}, nil
}

// Write appends to the body. If p would exceed the header's BodyLength, Write writes none of it and
// returns ErrMismatch.
func (e *Encoder) Write(p []byte) (int, error) {
	assert.That(!e.closed, "body of snapshot %s has data after its end", e.header.ID)
	if uint64(len(p)) > e.header.BodyLength-e.body.length() {
		e.body.err = fmt.Errorf("%w: longer than %d bytes", ErrMismatch, e.header.BodyLength)
		return 0, e.body.err
	}
	return e.body.Write(p)
}

// Close writes the last chunk and the trailer. It does not close the underlying writer. If the body
// does not match the header, Close omits the trailer and returns ErrMismatch.
func (e *Encoder) Close() error {
	if e.closed {
		return e.body.err
	}
	e.closed = true
	sum, err := e.body.finish()
	switch {
	case err != nil:
		return err
	case e.body.offset != e.header.BodyLength:
		e.body.err = fmt.Errorf("%w: %d bytes, not %d", ErrMismatch, e.body.offset, e.header.BodyLength)
	case e.header.idOf(sum) != e.header.ID:
		e.body.err = fmt.Errorf("%w: id of %s", ErrMismatch, e.header.ID)
	default:
		if _, err := e.body.w.Write(appendTrailer(nil, e.header.BodyLength, sum)); err != nil {
			e.body.err = fmt.Errorf("write trailer of snapshot %s: %w", e.header.ID, err)
		}
	}
	return e.body.err
}

// HeaderOf reads body to its end, and returns the header for a snapshot with that body, for use
// with NewEncoder. s names the group and the position in its log. The caller must then read the
// body a second time to encode it. Store.Create avoids that, because it writes the header last.
func HeaderOf(s State, body io.Reader, chunkSize uint32) (Header, error) {
	sum := sha256.New()
	n, err := io.Copy(sum, body)
	if err != nil {
		return Header{}, fmt.Errorf("read the body of a snapshot: %w", err)
	}
	h := Header{State: s, BodyLength: uint64(n), ChunkSize: chunkSize}
	h.ID = h.idOf([sha256.Size]byte(sum.Sum(nil)))
	return h, h.Validate()
}
