package state

import (
	"bufio"
	"encoding/binary"
	"io"
	"slices"

	"flotilla/mvcc/mvccwire"
)

// Reader reads a stream. Its errors are ErrInvalid and those of the underlying reader.
type Reader struct {
	r     *bufio.Reader
	rules rules
	body  []byte
}

// NewReader reads the head of a stream.
func NewReader(from io.Reader) (*Reader, error) {
	r := &Reader{r: bufio.NewReaderSize(from, bufferBytes)}
	if err := r.fill(len(magic)); err != nil {
		return nil, err
	}
	if string(r.body) != magic {
		return nil, invalid("it begins with %q, and this program reads %q", r.body, magic)
	}
	kind, err := r.frame()
	if err != nil {
		return nil, err
	}
	if kind != frameHead {
		return nil, invalid("no head")
	}
	if r.rules.head, err = ReadHead(r.body); err != nil {
		return nil, err
	}
	return r, nil
}

// Head returns the stream's head.
func (r *Reader) Head() Head { return r.rules.head }

// Each reads the rest, up to io.EOF, and stops at the first error. A Record's KV is valid during the call that gets it.
func (r *Reader) Each(lease func(Lease) error, record func(Record) error) error {
	for {
		kind, err := r.frame()
		if err != nil {
			return err
		}
		var n [4]int64
		var b [5][]byte
		if mvccwire.Decode(r.body, n[:], b[:]) != nil {
			return invalid("malformed frame")
		}
		switch kind {
		case frameLease:
			l := Lease{n[1], n[2], uint64(n[3])}
			if err = r.rules.admitLease(l); err == nil {
				err = lease(l)
			}
		case frameRecord:
			c := Record{n[1], n[2], n[3] != 0, b[4]}
			if err = r.rules.admitRecord(c); err == nil {
				err = record(c)
			}
		case frameEnd:
			if _, err = r.r.ReadByte(); err == io.EOF {
				return nil
			} else if err == nil {
				err = invalid("bytes after its end")
			}
		default:
			err = invalid("frame of type %d", kind)
		}
		if err != nil {
			return err
		}
	}
}

func (r *Reader) frame() (kind byte, err error) {
	if kind, err = r.r.ReadByte(); err != nil {
		return 0, cut(err)
	}
	n, err := binary.ReadUvarint(r.r)
	if n > maxFrame {
		return 0, invalid("frame of %d bytes", n)
	}
	if err != nil {
		return 0, cut(err)
	}
	return kind, r.fill(int(n))
}

// fill reads n bytes into r.body, which grows only as they arrive.
func (r *Reader) fill(n int) error {
	for r.body = r.body[:0]; len(r.body) < n; {
		have := len(r.body)
		step := min(n-have, max(have, bufferBytes))
		r.body = slices.Grow(r.body, step)[:have+step]
		if _, err := io.ReadFull(r.r, r.body[have:]); err != nil {
			return cut(err)
		}
	}
	return nil
}

func cut(err error) error {
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		return invalid("it is cut short")
	}
	return err
}
