package logstore

import (
	"encoding/binary"

	"flotilla/raft/logstore/boltfile"
	"flotilla/raft/logstore/journal"
	"flotilla/raft/wire"
)

var (
	bucketEnding = []byte("e")
	endingKey    = []byte("end")
)

// ending says where the blobs of a bbolt file end, and where its journal goes on. Every transaction rewrites it.
type ending struct {
	next   uint64 // sequence after the last blob
	cursor journal.Cursor
	// final says that bbolt has all blobs of the edition, so the journal is not needed.
	final bool
}

// endingScope puts the transaction under the checksum, so that a stale page cannot pass for the last one.
func endingScope(tx uint64) []byte { return binary.BigEndian.AppendUint64([]byte{'e'}, tx) }

func appendEnding(ed uint32, tx uint64, e ending) []byte {
	var final uint64
	if e.final {
		final = 1
	}
	dst := make([]byte, 4, 32)
	for _, n := range [...]uint64{e.next, e.cursor.Seq, uint64(e.cursor.End), final} {
		dst = wire.AppendUint(dst, n)
	}
	return seal(dst, ed, endingScope(tx))
}

// decodeEnding reads what transaction tx wrote to ed. The error is a *CorruptionError.
func decodeEnding(value []byte, ed *edition, tx uint64) (ending, error) {
	payload, bad := unseal(value, ed.num, endingScope(tx))
	if bad != nil {
		return ending{}, &CorruptionError{File: ed.path, Key: "e", Want: bad.want, Got: bad.got, Detail: bad.what}
	}
	r := wire.NewReader(payload)
	e := ending{next: r.Uint(), cursor: journal.Cursor{Seq: r.Uint(), End: int64(r.UintMax(maxJournalBytes))}, final: r.UintMax(1) == 1}
	if err := r.Done(); err != nil {
		return ending{}, &CorruptionError{File: ed.path, Key: "e", Detail: err.Error()}
	}
	return e, nil
}

// ending reads the ending of ed, whose marker is m.
func (s *sealed) ending(ed *edition, m *marker) (ending, error) {
	if m.version == formatWithoutJournal { // one blob in each transaction
		return ending{next: m.base + s.LastTx() - m.tx + 1, final: true}, nil
	}
	var value []byte
	root, ok, err := s.Bucket(bucketEnding)
	if ok {
		w := boltfile.Walker{Bad: func(d *boltfile.Damage) error { return d }, Use: func(_, v []byte, _ boltfile.Place) error {
			value = append(value, v...)
			return nil
		}}
		err = w.Walk(root)
	}
	if err != nil {
		return ending{}, corruption(err)
	}
	return decodeEnding(value, ed, s.LastTx())
}
