package logstore

import (
	"encoding/binary"

	"flotilla/raft/logstore/boltfile"
	"flotilla/raft/logstore/journal"
	"flotilla/raft/wire"
)

var (
	bucketEnd    = []byte("e")
	endRecordKey = []byte("end")
)

// endRecord says where the blobs (the commits) in a segment's bbolt file end, and from which
// position the segment's journal has the later ones. A replay uses it to find the journal's blobs,
// and to notice that the end of the file is lost. Every transaction rewrites it.
type endRecord struct {
	next   uint64 // sequence after the last blob
	cursor journal.Cursor
	// final says that bbolt has all blobs of the segment, so the journal is not needed.
	final bool
}

// endRecordScope returns the bytes that the checksum of an end record covers besides its payload.
// They include the transaction's id, so that a stale page cannot pass for the last one.
func endRecordScope(tx uint64) []byte { return binary.BigEndian.AppendUint64([]byte{'e'}, tx) }

func appendEndRecord(seg uint32, tx uint64, e endRecord) []byte {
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

// endRecord reads the end record of seg. m is the segment's marker, the record that gives its
// format, its first blob (m.base), and the transaction that wrote that blob (m.tx).
func (s *sealed) endRecord(seg *segment, m *marker) (endRecord, error) {
	// The old format has no end record. It wrote one blob per transaction, so the number of
	// transactions gives the number of blobs.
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
	return decodeEndRecord(value, seg, s.LastTx())
}
