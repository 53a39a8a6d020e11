package state

import (
	"bufio"
	"encoding/binary"
	"io"
	"slices"

	"flotilla/mvcc/mvccwire"
)

// Reader reads a stream with the state of a keyspace. Its errors are ErrInvalid and those of the
// underlying reader.
//
// A stream begins with magic bytes that name its format. There are three formats: the plain one,
// one with users and roles, and one with a link to a source. Then come frames, each with one item:
// the head, the users, roles, leases and records, perhaps staged parts, and an end mark. The Reader
// checks the order and the limits of the items by the same rules as the Writer.
type Reader struct {
	r     *bufio.Reader
	rules rules
	body  []byte
	part  func(index int64, body []byte) error
}

// NewReader reads the head of a stream.
func NewReader(from io.Reader) (*Reader, error) {
	r := &Reader{r: bufio.NewReaderSize(from, bufferBytes)}
	if err := r.fill(len(magic)); err != nil {
		return nil, err
	}

	format := string(r.body)
	if format != magic && format != magicAuth && format != magicLink {
		return nil, invalid("it begins with %q, and this program reads %q to %q", format, magic, magicLink)
	}

	kind, err := r.frame()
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
	if format != r.rules.head.magic() {
		return nil, invalid("its head does not belong to format %q", format)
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

// OnPart makes Visit pass the staged parts to use. Without it, Visit skips them. A keyspace that
// follows a source has such parts while it has received only some of a large revision.
func (r *Reader) OnPart(use func(index int64, body []byte) error) { r.part = use }

// Each is Visit for leases and records alone.
func (r *Reader) Each(lease func(Lease) error, record func(Record) error) error {
	return r.Visit(Visitor{Lease: lease, Record: record})
}

// Visit reads the rest, up to io.EOF, and stops at the first error.
func (r *Reader) Visit(v Visitor) error {
	for {
		kind, err := r.frame()
		if err != nil {
			return err
		}

		// A body is a message in protobuf's encoding. Decode stores its fields by their numbers, in
		// arrays that are long enough for a lease, a record or a part.
		var ints [max(leaseStamp, recordDeleted) + 1]int64
		var blobs [recordKV + 1][]byte
		if mvccwire.Decode(r.body, ints[:], blobs[:]) != nil {
			return invalid("malformed frame")
		}

		switch kind {
		case frameUser:
			var u User
			u, err = ReadUser(r.body)
			if err == nil {
				err = pass(u, r.rules.admitUser(u), v.User)
			}
		case frameRole:
			var role Role
			role, err = ReadRole(r.body)
			if err == nil {
				err = pass(role, r.rules.admitRole(role), v.Role)
			}
		case frameLease:
			l := Lease{ID: ints[leaseID], TTL: ints[leaseTTL], Stamp: uint64(ints[leaseStamp])}
			err = pass(l, r.rules.admitLease(l), v.Lease)
		case frameRecord:
			rec := Record{
				Revision: ints[recordRevision],
				Sub:      ints[recordSub],
				Deleted:  ints[recordDeleted] != 0,
				KV:       blobs[recordKV],
			}
			err = pass(rec, r.rules.admitRecord(rec), v.Record)
		case framePart:
			err = r.rules.admitPart(ints[partIndex], blobs[partBody])
			if err == nil && r.part != nil {
				err = r.part(ints[partIndex], blobs[partBody])
			}
		case frameEnd:
			_, err = r.r.ReadByte()
			if err == io.EOF {
				return r.rules.admitEnd()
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

// pass gives an item to use, unless use is nil. If invalidErr, the result of checking the item, is
// not nil, it returns that instead.
func pass[T any](item T, invalidErr error, use func(T) error) error {
	if invalidErr != nil || use == nil {
		return invalidErr
	}
	return use(item)
}

// frame reads the next frame, which is a type byte, a varint length and a body, into r.body.
func (r *Reader) frame() (kind byte, err error) {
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
