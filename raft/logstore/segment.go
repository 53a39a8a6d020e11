package logstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	bolt "go.etcd.io/bbolt"

	"flotilla/raft/logstore/boltfile"
)

// segment is one numbered part of the log: a bbolt file, with a journal file that receives the
// writes first. It holds blobs, one for each commit, under consecutive sequence numbers. A blob is
// a series of records, each with its own checksum, so that one record can be read and
// verified alone.
//
// The bbolt file has three buckets. bucketBlobs holds the blobs. bucketState holds the state
// records, which describe the groups as they were when the segment began. bucketEnd holds the
// record that marks the segment's end.
//
// The newest segment is active, and receives the commits. When it has grown to about rotateBytes,
// the store rotates: it begins a new segment. The older segments are sealed, and never change. To
// read from a segment, acquire its source.
type segment struct {
	num  uint32
	path string
	// bytes is the space that the segment uses. It is set when the segment stops being the
	// active one.
	bytes int64
	// base is the sequence number of the segment's first blob.
	base uint64
	// blobBytes is the total size of its blobs, whether or not their entries are still needed.
	blobBytes int64
	source    *source
}

// source is the open file of a segment, from which records are read. While the segment is active,
// the field active is set, and reads go through bbolt. Once it is sealed, the field sealed is set
// instead, and reads go directly to the file (package boltfile). A source is closed when the store
// has given it up (retire) and the last reader has released it.
type source struct {
	active *activeSegment
	sealed *sealed
	closed chan struct{}

	// refs counts the readers, plus one for the store until it retires the source.
	refs    atomic.Int64
	retired sync.Once
	err     error // the error of closing the file; valid once closed is closed
}

func newSource(a *activeSegment, file *sealed) *source {
	s := &source{active: a, sealed: file, closed: make(chan struct{})}
	s.acquire()
	return s
}

// acquire keeps the source open until release. The caller holds the store's lock. Sources are
// retired under that lock too, so a retired source is never acquired.
func (s *source) acquire() { s.refs.Add(1) }

// retire closes the source, now or when the last reader releases it.
func (s *source) retire() { s.retired.Do(s.release) }

func (s *source) release() {
	if s.refs.Add(-1) > 0 {
		return
	}
	if s.active != nil {
		s.err = s.active.close()
	} else {
		s.err = s.sealed.Close()
	}
	close(s.closed)
}

// recordReader returns a verified copy of the payload of the record at offset off of seg's
// blob seq.
type recordReader func(seg *segment, seq uint64, off uint32) ([]byte, error)

// withRecords calls use with a recordReader, which can read the blobs whose sequence numbers are at
// least minSeq.
func (s *source) withRecords(minSeq uint64, use func(recordReader) error) error {
	if s.active == nil {
		return use(s.sealed.readRecord)
	}
	// get returns a whole blob, whose memory is valid only until withBlobs returns. So the record's
	// payload is copied.
	return s.active.withBlobs(minSeq, func(get func(uint64) ([]byte, error)) error {
		readRecord := func(seg *segment, seq uint64, off uint32) ([]byte, error) {
			blob, err := get(seq)
			if err != nil {
				return nil, err
			}
			readRange := func(from, n int64) ([]byte, error) { return blob[from : from+n], nil }
			payload, err := verifiedRecord(seg, seq, off, int64(len(blob)), readRange)
			return bytes.Clone(payload), err
		}
		return use(readRecord)
	})
}

// onPanic turns memory faults of the calling goroutine into panics. bbolt reads through a memory
// map, where a damaged file causes such faults. Defer the returned function, which recovers and
// calls report:
//
//	defer onPanic(func(v any) { ... })()
func onPanic(report func(any)) func() {
	was := debug.SetPanicOnFault(true)
	return func() {
		debug.SetPanicOnFault(was)
		if v := recover(); v != nil {
			report(v)
		}
	}
}

func lostBlob(path string, seq uint64) error {
	return &CorruptionError{File: path, Key: blobName(seq), Detail: "blob is missing"}
}

// blobName names a blob in error messages. "j" is the name of bucketBlobs.
func blobName(seq uint64) string { return fmt.Sprintf("j/%d", seq) }

// verifiedRecord reads the record at offset off of blob seq, and returns its payload if the
// checksum matches. get reads a range of the blob, which has blobLen bytes.
func verifiedRecord(
	seg *segment,
	seq uint64,
	off uint32,
	blobLen int64,
	get func(off, n int64) ([]byte, error),
) ([]byte, error) {
	at := int64(off)
	damage := func(detail string, want, got uint32) error {
		return &CorruptionError{
			File:   seg.path,
			Key:    fmt.Sprintf("%s at byte %d", blobName(seq), off),
			Detail: detail,
			Want:   want,
			Got:    got,
		}
	}
	if at+recHeaderBytes > blobLen {
		return nil, damage("record out of bounds", 0, 0)
	}

	header, err := get(at, recHeaderBytes)
	if err != nil {
		return nil, err
	}

	// A record's header is the length of its payload and the checksum, four bytes each.
	n := int64(binary.BigEndian.Uint32(header))
	want := binary.BigEndian.Uint32(header[4:])
	if at+recHeaderBytes+n > blobLen {
		return nil, damage("record out of bounds", 0, 0)
	}

	payload, err := get(at+recHeaderBytes, n)
	if err != nil {
		return nil, err
	}
	if got := recordSum(seg.num, seq, off, payload); got != want {
		return nil, damage("record", want, got)
	}
	return payload, nil
}

// boltOptions returns the options of every log file. The memory map is large from the start,
// because growing it waits for all readers.
//
// Two options must never be set. NoSync would give up durability. With NoFreelistSync, bbolt would
// scan the file after a failed write, in a goroutine of its own. onPanic cannot protect that
// goroutine, so a memory fault there would end the process.
func boltOptions(fs fileSystem, rotateBytes int64, lockTimeout time.Duration) *bolt.Options {
	// A file may reach about twice rotateBytes before it is rotated. Map twice that.
	mapped := max(minMmapBytes, 4*rotateBytes)
	if strconv.IntSize == 32 { // on a 32-bit system, address space is too scarce for that
		mapped = 0
	}
	return &bolt.Options{
		Timeout:         lockTimeout,
		FreelistType:    bolt.FreelistMapType,
		InitialMmapSize: int(mapped),
		PageSize:        boltfile.PageSize,
		NoStatistics:    true,
		OpenFile: func(path string, flag int, _ os.FileMode) (*os.File, error) {
			return fs.open(path, flag)
		},
	}
}

// createSegment creates the bbolt file of a segment at path, durably and with empty buckets. It
// builds the file under a temporary name, so that a crash leaves no incomplete file at path. The
// state records are written later, with the first blob.
func createSegment(fs fileSystem, dir, path string, opts *bolt.Options) (*bolt.DB, error) {
	tmp := path + tmpSuffix
	if err := removeIfExists(fs, tmp); err != nil {
		return nil, err
	}
	db, err := bolt.Open(tmp, 0o600, opts)
	if err != nil {
		return nil, fmt.Errorf("create %s: %w", tmp, err)
	}
	if err := publish(fs, db, dir, tmp, path); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return db, nil
}

// publish creates the empty buckets in db, whose file is named tmp. It then renames the file to
// path, durably.
func publish(fs fileSystem, db *bolt.DB, dir, tmp, path string) error {
	err := db.Update(func(tx *bolt.Tx) error {
		_, errState := tx.CreateBucket(bucketState)
		_, errBlobs := tx.CreateBucket(bucketBlobs)
		_, errEnd := tx.CreateBucket(bucketEnd)
		return errors.Join(errState, errBlobs, errEnd)
	})
	if err != nil {
		return fmt.Errorf("create buckets of %s: %w", tmp, err)
	}
	if err := fs.rename(tmp, path); err != nil {
		return fmt.Errorf("publish %s: %w", path, err)
	}
	if err := fs.syncDir(dir); err != nil {
		return fmt.Errorf("sync directory of %s: %w", path, err)
	}
	return nil
}
