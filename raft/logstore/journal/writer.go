package journal

import (
	"errors"
	"io"
	"slices"

	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/sys/fileutil"
)

const (
	// firstBytes is the size of a new file. It is small, so that opening a store is cheap.
	firstBytes = 4 * BlockBytes
	// maxStepBytes is the most by which a file grows beyond what the next record needs. It is
	// limited because Append has to wait while the file grows.
	maxStepBytes = 1 << 20
	// fillerSeq is the sequence number in the trailers of sectors that belong to no record.
	fillerSeq = 0
)

// File is the file to which a Writer writes.
type File interface {
	io.WriterAt
	// Sync makes the data and the length durable.
	Sync() error
}

// ErrFull says that a record was not written for lack of space: the file is at its limit, or the
// disk is full.
var ErrFull = errors.New("journal is full")

// Cursor is the position after a record: Seq is the record's sequence number, and End the offset at
// which it ends. The zero value is the start of a new file.
type Cursor struct {
	Seq uint64
	End int64
}

// Writer appends records to a journal, whose file it uses as a ring. A record takes whole blocks,
// and each of its sectors ends in a trailer with the record's sequence number and length. After a
// crash, Scan finds the records by their trailers.
//
// The journal makes a record durable quickly, but holds it only for a while. The caller later
// copies the record to a store of its own, and then releases it. Until then the record is live, and
// is not overwritten.
//
// A record is never split: if it does not fit before the end of the file, it begins at offset 0. A
// Writer is not safe for concurrent use.
type Writer struct {
	file File
	id   uint32
	// size is the length of the file, all of which has been filled with trailers and synced. limit
	// is the length to which it may grow. The last block never holds a record, so that Scan finds
	// trailers after any record.
	size, limit int64
	cursor      Cursor
	live        []Record // the records that are not released, oldest first
	buf         []byte
	// err is the failure after which nothing more is written.
	err error
}

// Create begins a journal in the empty file f, which will grow up to limit bytes. id goes into the
// trailers, so that Scan does not mistake the sectors of another journal for this one's.
func Create(f File, id uint32, limit int64) (*Writer, error) {
	w := &Writer{file: f, id: id, limit: max(firstBytes, limit/BlockBytes*BlockBytes)}
	if err := w.grow(firstBytes); err != nil {
		return nil, err
	}
	return w, nil
}

// GrowFully extends the file to its limit, so that no Append has to wait while it grows. After a
// failure the Writer remains usable, and Append tries again when it needs the space.
func (w *Writer) GrowFully() error { return w.grow(w.limit) }

// Append makes data durable as the record with the sequence number seq. Sequence numbers start
// above 0 and rise. They may skip the records that the caller has written directly to its own
// store, and has reported with Trace.
//
// After ErrFull the Writer remains usable. After any other error it is unknown whether the record
// is on disk, and every later Append fails.
func (w *Writer) Append(seq uint64, data []byte) (Cursor, error) {
	if w.err != nil {
		return Cursor{}, w.err
	}
	n := Room(len(data)) // the size of the record in the file
	off, err := w.allocate(n)
	if err != nil {
		return Cursor{}, err
	}

	w.err = w.write(off, seq, data)
	if w.err == nil {
		crashpoint.Here(crashpoint.JournalWritten)
		w.err = w.file.Sync()
	}
	if w.err != nil {
		return Cursor{}, w.err
	}
	w.live = append(w.live, Record{Seq: seq, Off: off, Len: len(data)})
	w.cursor = Cursor{Seq: seq, End: off + n}
	return w.cursor, nil
}

// Trace tells the journal that the caller's own store has made all records up to seq durable,
// although seq was never appended here. It releases those records, and leaves a mark in the file,
// called the trace.
//
// The trace detects a store that loses data. For example, the caller writes record 7 directly to
// its store and calls Trace(7). After a crash, the store ends at record 6, so the caller asks Scan
// for the records from 7 on. Without the trace, Scan would conclude that 7 was never written. The
// trace looks as if record 8 had been begun, which proves that 7 is lost, so Scan fails.
//
// The trace is one sector with the trailer of a record seq+1, like the remnant of a torn write. It
// lies where that record cannot begin, so that Scan does not take it for the real record seq+1 if
// that one is corrupt. Record seq is durable without the trace. So the trace is not synced, and a
// failure to write it is ignored.
func (w *Writer) Trace(seq uint64) {
	if w.err != nil {
		return
	}
	w.Release(seq + 1)
	// The next record can begin at offset 0 or at the cursor. Choose a block that is neither.
	off := int64(BlockBytes)
	if off == w.cursor.End {
		off += BlockBytes
	}
	sector := make([]byte, SectorBytes)
	trailer{seq: seq + 1, length: traceLength}.put(sector, w.id, off)
	_, _ = w.file.WriteAt(sector, off)
}

// Size returns the length of the file.
func (w *Writer) Size() int64 { return w.size }

// Release allows the records before sequence next to be overwritten.
func (w *Writer) Release(next uint64) {
	n := 0
	for n < len(w.live) && w.live[n].Seq < next {
		n++
	}
	w.live = slices.Delete(w.live, 0, n)
}

// allocate returns the offset for a record of n bytes: after the last record, or else at the start
// of the file. It prefers growing the file to wrapping around.
//
// head is the end of the last record, and oldest the beginning of the oldest live one. The ring is
// in one of two states, where # is live and . is free:
//
//	not wrapped:  |....oldest######head....|
//	wrapped:      |######head....oldest####|
func (w *Writer) allocate(n int64) (int64, error) {
	head := w.cursor.End
	oldest := w.size - BlockBytes // the offset of the oldest live record, or the usable end
	if len(w.live) > 0 {
		oldest = w.live[0].Off
		wrapped := oldest >= head
		if wrapped {
			// Only the space between head and oldest is free.
			if head+n > oldest {
				return 0, ErrFull
			}
			return head, nil
		}
	}

	// The file must hold the record and one unused block after it. If it has to grow, it grows
	// further than needed: by its present size, but by at most maxStepBytes. On a full disk, try to
	// wrap around instead.
	need := head + n + BlockBytes
	if need > w.size && need <= w.limit {
		err := w.grow(min(w.limit, need+min(w.size, maxStepBytes)))
		if err != nil && !fileutil.IsDiskFull(err) {
			w.err = err
			return 0, err
		}
	}

	switch {
	case need <= w.size:
		return head, nil
	case n <= oldest:
		// Wrap around. The record fits before the oldest live one.
		return 0, nil
	}
	return 0, ErrFull
}

// grow extends the file to size, and fills it with sectors that belong to no record (sequence
// number 0). A later record then overwrites blocks that are already allocated, so its sync has no
// metadata of the file system to write.
//
// It writes block by block. After one large write, Linux would cache the range in large units
// (folios), which make each small sync more costly.
func (w *Writer) grow(size int64) error {
	for off := w.size; off < size; off += BlockBytes {
		if err := w.write(off, fillerSeq, nil); err != nil {
			return err
		}
	}
	if err := w.file.Sync(); err != nil {
		return err
	}
	w.size = size
	return nil
}

func (w *Writer) write(off int64, seq uint64, data []byte) error {
	n := int(Room(len(data)))
	w.buf = slices.Grow(w.buf[:0], n)[:n]
	encode(w.buf, w.id, off, seq, data)
	_, err := w.file.WriteAt(w.buf, off)
	return err
}
