package logstore

import (
	"encoding/binary"

	"flotilla/raft/logstore/boltfile"
	"flotilla/raft/logstore/journal"
	"flotilla/raft/wire"
)

var (
	// The end record is stored in the bbolt bucket bucketEnd, under endRecordKey.
	bucketEnd    = []byte("e")
	endRecordKey = []byte("end")
)

// endRecord says how many of a segment's commits are in its bbolt file, and where the later
// ones are.
//
// The log is divided into segments. A segment has two files: a bbolt file and a journal. Each
// commit of the log is one value, a blob, with a sequence number. A blob is first appended to the
// journal, and later copied to the bbolt file in a transaction. Every such transaction also
// rewrites the end record.
//
// When the log is opened, the end record serves two purposes. It shows whether the bbolt file has
// lost its last blobs, and it gives the position from which the journal must be read.
type endRecord struct {
	next uint64 // sequence number after that of the last blob in the bbolt file
	// cursor is the position in the journal at which the later blobs begin.
	cursor journal.Cursor
	// final says that bbolt has all blobs of the segment, so the journal is not needed.
	final bool
}

// endRecordScope returns the bytes that the checksum of an end record covers besides its payload.
// They include tx, the id of the bbolt transaction that writes the record. So an end record that an
// earlier transaction has left in the file fails the checksum.
func endRecordScope(tx uint64) []byte { return binary.BigEndian.AppendUint64([]byte{'e'}, tx) }

// encodeEndRecord returns the encoding of e in a new slice. seg is the number of the segment, and
// tx the id of the bbolt transaction that will store the record.
func encodeEndRecord(seg uint32, tx uint64, e endRecord) []byte {
	var final uint64
	if e.final {
		final = 1
	}
	// The first four bytes are left for the checksum.
	dst := make([]byte, 4, 32)
	for _, n := range [...]uint64{e.next, e.cursor.Seq, uint64(e.cursor.End), final} {
		dst = wire.AppendUint(dst, n)
	}
	return addChecksum(dst, seg, endRecordScope(tx))
}

// decodeEndRecord decodes the end record that transaction tx wrote to seg. The error is a
// *CorruptionError.
func decodeEndRecord(value []byte, seg *segment, tx uint64) (endRecord, error) {
	payload, bad := verifyChecksum(value, seg.num, endRecordScope(tx))
	if bad != nil {
		return endRecord{}, &CorruptionError{
			File:   seg.path,
			Key:    "e",
			Want:   bad.want,
			Got:    bad.got,
			Detail: bad.what,
		}
	}

	r := wire.NewReader(payload)
	e := endRecord{
		next:   r.Uint(),
		cursor: journal.Cursor{Seq: r.Uint(), End: int64(r.UintMax(maxJournalBytes))},
		final:  r.UintMax(1) == 1,
	}
	if err := r.Done(); err != nil {
		return endRecord{}, &CorruptionError{File: seg.path, Key: "e", Detail: err.Error()}
	}
	return e, nil
}

// endRecord reads the end record of seg from s, the segment's bbolt file opened for reading. m is
// the segment's marker, the record that describes the segment. m.base is the sequence number of the
// first blob, and m.tx the transaction that wrote that blob.
func (s *sealed) endRecord(seg *segment, m *marker) (endRecord, error) {
	// The old format has no end record. It wrote one blob per transaction, so the number of
	// transactions gives the number of blobs. For example, if transaction 3 wrote blob 100 and the
	// last transaction is 5, the blobs are 100 to 102, and next is 103.
	if m.version == formatWithoutJournal {
		return endRecord{next: m.base + s.LastTx() - m.tx + 1, final: true}, nil
	}
	var value []byte
	root, ok, err := s.Bucket(bucketEnd)
	if ok {
		// The bucket has a single value, so a walk over it collects the end record.
		w := boltfile.Walker{
			Bad: func(d *boltfile.Damage) error { return d },
			Use: func(_, v []byte, _ boltfile.Place) error {
				value = append(value, v...)
				return nil
			},
		}
		err = w.Walk(root)
	}
	if err != nil {
		return endRecord{}, corruption(err)
	}
	// If the bucket is missing, value is empty, and is reported as corrupt.
	return decodeEndRecord(value, seg, s.LastTx())
}
