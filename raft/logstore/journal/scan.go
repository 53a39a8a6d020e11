package journal

import (
	"errors"
	"fmt"
	"io"
)

// A journal is a file that is used as a ring of records with consecutive sequence numbers. This
// file finds the records again after a restart, in an Image, which is the file's content in memory.
//
// The journal is divided into blocks, and each block into sectors. A record takes one or more whole
// blocks (Room). Each sector ends in a trailer with the sequence number and length of its record,
// and a checksum. A trailer is "intact" if that checksum is right.
//
// The trailers tell a crash from corruption. A crash may keep any subset of the sectors being
// written. The record is then "torn": its other sectors still have the intact trailers of older
// records. Corruption, in contrast, leaves trailers that are not intact.
//
// For example, these are the trailers of the sectors where record 8 was written over record 3:
//
//	8 8 8 8   complete
//	8 3 8 3   torn by a crash, so it was never acknowledged; Scan ends before it
//	8 ? 8 8   damaged; Scan returns it, and the caller's checksums judge its data
//	? ? ? ?   unreadable; Scan fails, because record 8 may have been acknowledged

// Record locates one record. Seq is its sequence number, Off is where it begins in the file, and
// Len is the number of its data bytes.
type Record struct {
	Seq uint64
	Off int64
	Len int
}

// Read returns n bytes of the record's data, starting at offset from within that data. The result
// is newly allocated.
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

// Newest returns the highest sequence number in any intact trailer, or 0 if there is none.
func (m Image) Newest() uint64 {
	seq, _ := m.newest()
	return seq
}

// newest returns two sequence numbers. The result seq is the highest in any intact trailer, and the
// result record is the highest of a record whose data is in the journal. They can differ because
// the caller may store a record elsewhere. Writer.Trace then writes only a marker to the journal,
// whose trailer has the special length traceLength.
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

// Scan returns the records whose sequence numbers are next or higher. It leaves out a last record
// that was torn by a crash. An error means that acknowledged records may be missing after those
// returned. A crash never causes an error.
//
// The cursor after describes the last record of the journal that the caller has already: after.Seq
// is its sequence number, and after.End is where it ends. Record number next begins there, or at
// the start of the file if the ring has wrapped.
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

	// Make sure that the scan has stopped at the true end. next is now the first record that was
	// not found complete, for example 8. A torn write may have left trailers of record 8. But a
	// trailer of record 9 shows that the writer had got past record 8, which is therefore lost.
	// Also, the journal's newest record cannot be older than after.Seq, which the caller has
	// already read from it.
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

// check reports whether the record at off was written completely. All its sectors should have the
// trailer want. Only an intact trailer of another record proves that the write was torn. A record
// with a damaged trailer counts as complete, and the caller's own checksums then show whether its
// data is damaged too.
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
