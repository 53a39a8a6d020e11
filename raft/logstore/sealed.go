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

// preparedTx is the last transaction of a file that holds the empty buckets and nothing else: bbolt
// counts from 1, and the first blob is written by the next one.
const preparedTx = 2

// sealed reads a segment that nobody writes any more. It uses preads (package boltfile) instead of
// bbolt, so that damage gives errors and not crashes. Its methods are safe for concurrent use.
type sealed struct {
	*boltfile.File
	// blobs holds the location of each blob (one commit's records) from sequence base on; a zero
	// location means missing. Reads use this table instead of the tree, whose pointers have no
	// checksum. It is filled before the file is shared.
	base  uint64
	blobs []boltfile.Place
	// journal is nil unless a crash left one. journalled are its blobs that bbolt lacks.
	journal    *os.File
	journalled []journal.Record
}

// openSealed opens path and its journal for reading. Damage comes as a *CorruptionError.
func openSealed(fs fileSystem, path string) (*sealed, error) {
	// The journal is opened first and removed last, so a concurrent removal never looks like a lost
	// journal.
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

// recordBlob records where the blob under key is. If corruption has made two keys equal, the first
// counts, as in a replay.
func (s *sealed) recordBlob(key []byte, at boltfile.Place) {
	// A valid key is a sequence number of eight bytes.
	if len(key) != 8 {
		return
	}
	seq := binary.BigEndian.Uint64(key)
	// Ignore a sequence beyond the number of blobs that the file can hold, at blobHeaderBytes or
	// more each. A damaged key must not make the table huge.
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

// locate fills the table of blobs, from sequence base on, without reading the blobs.
func (s *sealed) locate(base uint64) error {
	s.base = base
	root, ok, err := s.Bucket(bucketBlobs)
	if err != nil || !ok {
		return corruption(err)
	}
	w := boltfile.Walker{
		Own:  blobKey,
		Note: s.recordBlob,
		Bad:  func(d *boltfile.Damage) error { return d },
	}
	return corruption(w.Walk(root))
}

// record returns the verified payload of the record at offset off of blob seq, from the journal or
// from the bbolt file.
func (s *sealed) record(seg *segment, seq uint64, off uint32) ([]byte, error) {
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
