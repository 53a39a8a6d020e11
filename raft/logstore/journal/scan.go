package journal

import (
	"errors"
	"fmt"
	"io"
)

// Record says where a record begins in the file, and how many bytes of data it has.
type Record struct {
	Seq uint64
	Off int64
	Len int
}

// Read returns n bytes of the record's data from byte from on, in memory of their own.
func (r Record) Read(f io.ReaderAt, from, n int64) ([]byte, error) {
	first := from / dataBytes
	end := (from + n + dataBytes - 1) / dataBytes
	b := make([]byte, (end-first)*SectorBytes)
	if got, err := f.ReadAt(b, r.Off+first*SectorBytes); got < len(b) {
		return nil, err
	}
	for i := range end - first {
		copy(b[i*dataBytes:], b[i*SectorBytes:][:dataBytes])
	}
	return b[from%dataBytes:][:n], nil
}

// Newest returns the highest sequence in any trailer, or 0.
func (m Image) Newest() uint64 {
	seq, _ := m.newest()
	return seq
}

// newest returns that sequence, and the highest in a trailer that is not from Writer.Trace.
func (m Image) newest() (seq, record uint64) {
	for off := int64(0); off < int64(len(m.Bytes)); off += SectorBytes {
		if s, ok := m.trailer(off); ok {
			seq = max(seq, s.seq)
			if s.length != traceLength {
				record = max(record, s.seq)
			}
		}
	}
	return seq, record
}

// Scan returns the records from sequence next on, which follow the cursor after. It leaves out a
// torn last record.
//
// An error means that acknowledged records may be missing after those returned. A crash never
// causes it.
func (m Image) Scan(after Cursor, next uint64) ([]Record, error) {
	var records []Record
	for end := after.End; ; next++ {
		r, whole, err := m.find(next, end)
		if err != nil {
			return records, err
		}
		if !whole {
			break
		}
		// Room is the size of a record in the file
		records, end = append(records, r), r.Off+Room(r.Len)
	}

	switch newest, lastRecord := m.newest(); {
	case newest > next:
		return records, fmt.Errorf("record %d is missing, and %d was written after it", next, newest)
	case lastRecord < after.Seq:
		return records, fmt.Errorf("the journal ends at record %d, and once had %d", lastRecord, after.Seq)
	}
	return records, nil
}

// find looks for record seq in the two offsets where it can begin.
func (m Image) find(seq uint64, end int64) (_ Record, whole bool, err error) {
	for _, off := range [...]int64{0, end} {
		readable := false
		for i := int64(0); i < BlockBytes; i += SectorBytes {
			s, ok := m.trailer(off + i)
			if ok && s.seq == seq {
				return m.check(off, s)
			}
			readable = readable || ok
		}
		if !readable {
			err = fmt.Errorf("the block at byte %d is unreadable, and may have held record %d", off, seq)
		}
	}
	return Record{}, false, err
}

var errTruncated = errors.New("the journal is truncated")

// check reports whether the record at off was written to its end. Only an intact trailer of another
// record proves that it was not.
func (m Image) check(off int64, want trailer) (_ Record, whole bool, err error) {
	size := int64(len(m.Bytes))
	if int64(want.length) > size {
		return Record{}, false, errTruncated
	}
	r := Record{Seq: want.seq, Off: off, Len: int(want.length)}
	for end := off + Room(r.Len); off < end; off += SectorBytes {
		if off < 0 || off+SectorBytes > size {
			return Record{}, false, errTruncated
		}
		if s, ok := m.trailer(off); ok && s != want {
			return Record{}, false, nil
		}
	}
	return r, true, nil
}
