package state

import (
	"bufio"
	"encoding/binary"
	"io"
	"slices"

	"flotilla/internal/format/mvccwire"
)

// Reader reads a stream with the state of a keyspace. Its errors are ErrInvalid and those of the
// underlying reader.
//
// A stream begins with magic bytes that name its format. There are three formats: magic is the
// plain one, magicAuth adds users and roles, and magicLink adds a link to a source. Then come
// frames, each with one item:
//   - The head holds the values that exist once per keyspace.
//   - Users, roles and leases have one frame each.
//   - A record is one version of a key, or its deletion.
//   - Staged parts may follow; see OnPart.
//   - An end mark closes the stream.
//
// The Reader checks the order and the limits of the items by the same rules as the Writer. Each
// admit method of r.rules checks one item, and returns an error if it is not allowed there.
type Reader struct {
	r     *bufio.Reader
	rules rules
	// body is the body of the current frame.
	body []byte
	// onPart is the function that was passed to OnPart, or nil.
	onPart func(index int64, body []byte) error
}

// NewReader reads the magic bytes and the head of a stream, and returns a Reader for the rest.
func NewReader(from io.Reader) (*Reader, error) {
	r := &Reader{r: bufio.NewReaderSize(from, bufferBytes)}
	if err := r.fill(len(magic)); err != nil {
		return nil, err
	}

	format := string(r.body)
	if format != magic && format != magicAuth && format != magicLink {
		return nil, invalid("it begins with %q, and this program reads %q to %q", format, magic, magicLink)
	}

	kind, err := r.readFrame()
	if err != nil {
		return nil, err
	}
	if kind != frameHead {
		return nil, invalid("no head")
	}

	r.rules.head, err = ReadHead(r.body)
	if err != nil {
		return nil, err
	}
	// The content of the head determines which format the stream must have.
	if format != r.rules.head.magic() {
		return nil, invalid("its header does not match format %q", format)
	}
	return r, nil
}

// Head returns the stream's head.
func (r *Reader) Head() Head { return r.rules.head }

// Visitor has a function for each kind of item in a stream. The bytes in an item are valid during
// the call that gets it. Items without a function are skipped.
type Visitor struct {
	User   func(User) error
	Role   func(Role) error
	Lease  func(Lease) error
	Record func(Record) error
}

// OnPart makes Visit call use for each staged part. Without it, Visit skips those parts.
//
// A keyspace that follows a source receives a large revision in several parts. It stages them,
// which means that it keeps them until the revision is complete.
func (r *Reader) OnPart(use func(index int64, body []byte) error) { r.onPart = use }

// Each is like Visit, but passes on only leases and records.
func (r *Reader) Each(lease func(Lease) error, record func(Record) error) error {
	return r.Visit(Visitor{Lease: lease, Record: record})
}

// Visit reads the remaining items, and calls the matching function of v for each. It stops at the
// first error.
func (r *Reader) Visit(v Visitor) error {
	for {
		kind, err := r.readFrame()
		if err != nil {
			return err
		}

		var fields frameFields
		if mvccwire.Decode(r.body, fields.ints[:], fields.blobs[:]) != nil {
			return invalid("malformed frame")
		}
		if kind == frameEnd {
			return r.checkEnd()
		}
		if err := r.visitItem(kind, &fields, &v); err != nil {
			return err
		}
	}
}

// frameFields is the decoded body of a frame, which is a message in protobuf's encoding. Integer
// field n is in ints[n], and bytes field n in blobs[n]. The constants such as leaseID are field
// numbers. The arrays are long enough for a lease, a record or a part.
type frameFields struct {
	ints  [max(leaseStamp, recordDeleted) + 1]int64
	blobs [recordKV + 1][]byte
}

// visitItem checks the item in the current frame, and passes it to the matching function of v.
func (r *Reader) visitItem(kind byte, f *frameFields, v *Visitor) error {
	switch kind {
	case frameUser:
		u, err := ReadUser(r.body)
		if err != nil {
			return err
		}
		return useIfValid(u, r.rules.admitUser(u), v.User)
	case frameRole:
		role, err := ReadRole(r.body)
		if err != nil {
			return err
		}
		return useIfValid(role, r.rules.admitRole(role), v.Role)
	case frameLease:
		l := Lease{ID: f.ints[leaseID], TTL: f.ints[leaseTTL], Stamp: uint64(f.ints[leaseStamp])}
		return useIfValid(l, r.rules.admitLease(l), v.Lease)
	case frameRecord:
		rec := Record{
			Revision: f.ints[recordRevision],
			Sub:      f.ints[recordSub],
			Deleted:  f.ints[recordDeleted] != 0,
			KV:       f.blobs[recordKV],
		}
		return useIfValid(rec, r.rules.admitRecord(rec), v.Record)
	case framePart:
		index, body := f.ints[partIndex], f.blobs[partBody]
		err := r.rules.admitPart(index, body)
		if err != nil || r.onPart == nil {
			return err
		}
		return r.onPart(index, body)
	}
	return invalid("frame of type %d", kind)
}

// checkEnd is called after the end mark. Nothing may follow that mark.
func (r *Reader) checkEnd() error {
	_, err := r.r.ReadByte()
	switch err {
	case io.EOF:
		return r.rules.admitEnd()
	case nil:
		return invalid("bytes after its end")
	}
	return err
}

// useIfValid returns invalidErr, the result of checking item, if it is not nil. Otherwise it calls
// use with item, unless use is nil.
func useIfValid[T any](item T, invalidErr error, use func(T) error) error {
	if invalidErr != nil || use == nil {
		return invalidErr
	}
	return use(item)
}

// readFrame reads the next frame, which is a type byte, a varint length and a body, into r.body.
func (r *Reader) readFrame() (kind byte, err error) {
	kind, err = r.r.ReadByte()
	if err != nil {
		return 0, truncatedError(err)
	}
	n, err := binary.ReadUvarint(r.r)
	if n > maxFrame {
		return 0, invalid("frame of %d bytes", n)
	}
	if err != nil {
		return 0, truncatedError(err)
	}
	return kind, r.fill(int(n))
}

// fill reads n bytes into r.body. The buffer grows only as bytes arrive, so that a damaged length
// cannot cause a large allocation.
func (r *Reader) fill(n int) error {
	for r.body = r.body[:0]; len(r.body) < n; {
		have := len(r.body)
		step := min(n-have, max(have, bufferBytes))
		r.body = slices.Grow(r.body, step)[:have+step]
		if _, err := io.ReadFull(r.r, r.body[have:]); err != nil {
			return truncatedError(err)
		}
	}
	return nil
}

func truncatedError(err error) error {
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		return invalid("it is cut short")
	}
	return err
}
