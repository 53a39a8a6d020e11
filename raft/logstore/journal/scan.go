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
	// Each sector holds dataBytes of data and then a trailer. Read the sectors [first, end) of
	// the record.
	first := from / dataBytes
	end := (from + n + dataBytes - 1) / dataBytes
	b := make([]byte, (end-first)*SectorBytes)
	if got, err := f.ReadAt(b, r.Off+first*SectorBytes); got < len(b) {
		return nil, err
	}
	// Move the data of the sectors together, over their trailers.
	for i := range end - first {
		copy(b[i*dataBytes:], b[i*SectorBytes:][:dataBytes])
	}
	return b[from%dataBytes:][:n], nil
}

// Newest returns the highest sequence in the trailer of any sector, or 0. The trailer is the end of
// a sector, and names the record that the sector belongs to.
func (m Image) Newest() uint64 {
	seq, _ := m.newest()
	return seq
}

// newest returns two sequences. seq is the highest in any trailer. record is the highest in a
// trailer of a real record. The two differ because a record may bypass the journal, and
// Writer.Trace then writes only a mark with its sequence and the length traceLength.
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

// Scan returns the records from sequence next on. It leaves out a last record that was torn by a
// crash. An error means that acknowledged records may be missing after those returned. A crash
// never causes an error.
//
// The file is a ring of records with consecutive sequence numbers. A record begins at a block
// boundary, and consists of sectors. Each sector ends in a trailer with the sequence and length of
// its record. A crash may keep any subset of the sectors being written, and the others then still
// have the intact trailers of older records. Corruption, in contrast, leaves trailers that are
// not intact.
//
// The cursor after is the position up to which the caller has the records already. The record next
// begins there, or at the start of the file if the ring has wrapped.
func (m Image) Scan(after Cursor, next uint64) ([]Record, error) {
	var records []Record
	for end := after.End; ; next++ {
		r, complete, err := m.find(next, end)
		if err != nil {
			return records, err
		}
		if !complete {
			break
		}
		records = append(records, r)
		end = r.Off + Room(r.Len)
	}

	// Make sure that the scan has stopped at the true end. A torn write may have left trailers of
	// record next, but none of a later record. The file must also still reach the record at
	// the cursor.
	switch newest, lastRecord := m.newest(); {
	case newest > next:
		return records, fmt.Errorf("record %d is missing, and %d was written after it", next, newest)
	case lastRecord < after.Seq:
		return records, fmt.Errorf("the journal ends at record %d, and once had %d", lastRecord, after.Seq)
	}
	return records, nil
}

// find looks for record seq at the two offsets where it can begin: the start of the file, and end,
// where the previous record ends. complete is false if the record is absent or torn. It is an error
// if the record is absent and one of the two blocks has no intact trailer, because that block may
// have held it.
func (m Image) find(seq uint64, end int64) (_ Record, complete bool, err error) {
	for _, off := range [...]int64{0, end} {
		// Any sector of the block can identify the record, because a torn write may have kept
		// only some.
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

// check reports whether the record at off, whose sectors should all have the trailer want, was
// written to its end. Only an intact trailer of another record proves that it was not. A damaged
// trailer is corruption, which the caller's own checksums deal with.
func (m Image) check(off int64, want trailer) (_ Record, complete bool, err error) {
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
