package logstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"

	"flotilla/raft/logstore/boltfile"
	"flotilla/raft/logstore/journal"
)

// preparedTx is the id of the bbolt transaction that prepares a segment's file with empty buckets.
// A file whose last transaction has this id holds no data, because the next one writes the
// first blob.
const preparedTx = 2

// sealed reads a segment that is not written any more. Its methods are safe for concurrent use.
//
// A segment is one bbolt file of the log. Each commit is stored in it as one value, a blob, under
// the commit's sequence number. A blob holds the commit's records one after another. A commit goes
// first to the segment's journal, a separate file, so after a crash the last blobs may be
// only there.
//
// sealed parses the file itself (package boltfile) instead of using bbolt, so that damage gives
// errors and not crashes. openSealed opens the file, locateBlobs finds the position of each blob,
// and readRecord then reads one record out of a blob.
type sealed struct {
	*boltfile.File
	// blobs[i] is the location of the blob with the sequence number base+i. A zero location means
	// that the blob is missing. Reads use this table instead of bbolt's tree, whose pointers have
	// no checksum. It is filled before other goroutines use the file.
	base  uint64
	blobs []boltfile.Place
	// journal is the segment's journal. It is nil unless a crash has left it behind. journalled
	// lists the blobs in it that the bbolt file lacks. Their sequence numbers are consecutive.
	journal    *os.File
	journalled []journal.Record
}

// openSealed opens the segment at path, and its journal, for reading. If the file is damaged, the
// error is a *CorruptionError.
func openSealed(fs fileSystem, path string) (*sealed, error) {
	// Open the journal first. A removal of the segment deletes the journal last. So if the
	// segment's file can still be opened below, a concurrent removal cannot have made the journal
	// look lost.
	j, err := fs.open(journalPath(path), os.O_RDONLY)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("open journal: %w", err)
	}
	s := &sealed{journal: j}
	f, err := fs.open(path, os.O_RDONLY)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open log file: %w", err), s.Close())
	}
	s.File, err = boltfile.Open(f, path)
	if err != nil {
		return nil, errors.Join(corruption(err), f.Close(), s.Close())
	}
	return s, nil
}

// Close closes the files that are open.
func (s *sealed) Close() (err error) {
	if s.File != nil {
		err = s.File.Close()
	}
	if s.journal != nil {
		err = errors.Join(err, s.journal.Close())
	}
	return err
}

// corruption converts a *boltfile.Damage to a *CorruptionError, and returns other errors unchanged.
func corruption(err error) error {
	if d, ok := errors.AsType[*boltfile.Damage](err); ok {
		return &CorruptionError{File: d.Path, Key: d.Key, Detail: d.Detail}
	}
	return err
}

func (s *sealed) damage(key, detail string) *CorruptionError {
	return &CorruptionError{File: s.Path(), Key: key, Detail: detail}
}

// notePlace adds the location of the blob with the given key to s.blobs. If damage has made two
// keys equal, the first blob is used, just as when the log is read at a start.
func (s *sealed) notePlace(key []byte, at boltfile.Place) {
	// A valid key is a sequence number of eight bytes.
	if len(key) != 8 {
		return
	}
	seq := binary.BigEndian.Uint64(key)
	// Ignore a sequence number beyond the number of blobs that the file can hold, given that each
	// takes at least blobHeaderBytes. A damaged key must not make the table huge.
	if i := seq - s.base; seq >= s.base && i < uint64(s.Bytes())/blobHeaderBytes {
		for uint64(len(s.blobs)) <= i {
			s.blobs = append(s.blobs, boltfile.Place{})
		}
		// N is the blob's length, and zero if none was recorded yet.
		if s.blobs[i].N == 0 {
			s.blobs[i] = at
		}
	}
}

// locateBlobs fills the table s.blobs, without reading the blobs. base is the sequence number of
// the segment's first blob.
func (s *sealed) locateBlobs(base uint64) error {
	s.base = base
	root, ok, err := s.Bucket(bucketBlobs)
	if err != nil || !ok {
		return corruption(err)
	}
	// The walker visits every key in the bucket of blobs, and passes each blob's location to Note.
	// A large blob is stored in a nested bucket of its own, and Own is its key in that bucket. Bad
	// returns any damage as an error, which ends the walk.
	w := boltfile.Walker{
		Own:  blobKey,
		Note: s.notePlace,
		Bad:  func(d *boltfile.Damage) error { return d },
	}
	return corruption(w.Walk(root))
}

// readRecord reads the record at offset off of the blob seq, verifies it, and returns its payload.
// It reads from the journal if the blob is there, and otherwise from the bbolt file. seg describes
// this segment.
func (s *sealed) readRecord(seg *segment, seq uint64, off uint32) ([]byte, error) {
	if j := s.journalled; len(j) > 0 && j[0].Seq <= seq && seq <= j[len(j)-1].Seq {
		rec := j[seq-j[0].Seq]
		part := &segment{num: seg.num, path: s.journal.Name()} // so that errors name the journal
		return verifiedRecord(part, seq, off, int64(rec.Len), func(o, n int64) ([]byte, error) {
			b, err := rec.Read(s.journal, o, n)
			if errors.Is(err, io.EOF) {
				err = lostBlob(part.path, seq)
			}
			return b, err
		})
	}

	var at boltfile.Place
	if i := seq - s.base; seq >= s.base && i < uint64(len(s.blobs)) {
		at = s.blobs[i]
	}
	if at.N == 0 {
		return nil, lostBlob(seg.path, seq)
	}

	return verifiedRecord(seg, seq, off, at.N, func(o, n int64) ([]byte, error) {
		b, err := s.Read(at.Off+o, n)
		return b, corruption(err)
	})
}
