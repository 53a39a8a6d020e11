package logstore

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	bolt "go.etcd.io/bbolt"

	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/byteio"
	"flotilla/raft/logstore/boltfile"
	"flotilla/raft/logstore/journal"
	"flotilla/raft/wire"
)

// activeSegment is the segment that this process writes. The log is a series of segments, and each
// is a bbolt file. The active one also has a journal: a second file, used as a ring, in which a
// write is durable after one sync.
//
// Each commit is one blob with a sequence number. As a rule, a blob is made durable in the journal,
// and then waits in memory, in the backlog. From time to time one transaction flushes the whole
// backlog to bbolt. A large blob bypasses the journal, and is flushed together with the backlog.
//
//	sequence:  ... next-2  next-1 | next  next+1 ...
//	                 in bbolt     | in the backlog and in the journal
//
// Each transaction also rewrites the segment's end record. That record says where the blobs in
// bbolt end, so that a start knows which blobs to take from the journal.
//
// The committing goroutine is the one that is inside the store's commit, and calls begin or append.
// A flush may run beside it, in the background.
//
// Invariants:
//
//   - The journal keeps each blob of the backlog, so the journal's size bounds the
//     backlog's memory.
//   - Only the holder of txLock writes to bbolt.
//   - Only withBlobs and flush read the bytes of the backlog's blobs, whose memory is reused.
type activeSegment struct {
	num           uint32
	path          string
	files         fileSystem
	stats         *counters
	db            *bolt.DB
	boltFile      *os.File        // the file of db, for reading it directly
	journalFile   *os.File        // the file of the journal
	journalWriter *journal.Writer // only the committing goroutine uses it
	directBytes   int             // the size from which a blob bypasses the journal

	// txLock is the lock for write transactions. Sending to it locks, and receiving unlocks.
	// flushQueued is set while a background flush is running or about to start.
	txLock      chan struct{}
	flushQueued atomic.Bool
	// readers counts the calls of withBlobs. Each is counted before it looks at the backlog.
	readers atomic.Int32

	mu struct {
		sync.Mutex
		backlog
	}
}

// backlog holds the blobs that are in the journal but not yet in bbolt. It also has the sizes of
// those two files, and bbolt's last error.
type backlog struct {
	// blobs have consecutive sequence numbers, beginning with next.
	blobs [][]byte
	next  uint64
	// bytes is the total size of blobs, and journalSpace the space that they take in the journal.
	bytes, journalSpace int64
	// cursor is the position after the journal's last record. It is zero while the journal has had
	// no record.
	cursor journal.Cursor
	// fileBytes is how much of its file bbolt uses. journalBytes is the length of the journal, as
	// of its last record.
	fileBytes, journalBytes int64
	// err is the error of the last write transaction, or nil. After an error other than
	// wire.ErrNoSpace, no transaction follows.
	err error
}

// broken reports whether bbolt has failed permanently.
func (b backlog) broken() bool { return b.err != nil && !errors.Is(b.err, wire.ErrNoSpace) }

func (a *activeSegment) backlog() backlog {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.backlog
}

// size estimates how much of its file bbolt will use once the backlog has been flushed to it.
func (a *activeSegment) size() int64 {
	b := a.backlog()
	return b.fileBytes + b.bytes
}

func (a *activeSegment) close() error {
	return errors.Join(a.db.Close(), a.boltFile.Close(), a.journalFile.Close())
}

// checkMeta fails if neither of bbolt's two meta pages, which hold the root of its tree, is
// readable. Call it before each transaction: bbolt would panic with its locks held, and every later
// call would hang. One valid page is enough, because a transaction may be writing the other.
func (a *activeSegment) checkMeta() (err error) {
	// readErr is an I/O error, as opposed to a page that was read and is invalid.
	var readErr error
	for page := range int64(2) {
		_, err = boltfile.ReadMeta(a.boltFile, page*boltfile.PageSize)
		if err == nil {
			return nil
		}
		if !errors.Is(err, boltfile.ErrBadMeta) && !errors.Is(err, io.EOF) {
			readErr = err
		}
	}
	if readErr != nil {
		return fmt.Errorf("read meta pages: %w", readErr)
	}

	return &CorruptionError{
		File:   a.path,
		Key:    "meta",
		Detail: fmt.Sprintf("both meta pages are invalid: %v", err),
	}
}

// journalFile is the file to which a journal.Writer writes. It counts its syncs.
type journalFile struct {
	*os.File
	files fileSystem
	stats *counters
}

// Sync implements journal.File.
func (f journalFile) Sync() error {
	f.stats.journalSyncs.Add(1)
	return f.files.syncData(f.File)
}

// begin writes the segment's first blob straight to bbolt. In the same transaction it calls
// writeState, which writes the present state of all groups.
func (a *activeSegment) begin(seq uint64, blob []byte, writeState func(*bolt.Tx) error) error {
	a.mu.Lock()
	a.mu.next = seq
	a.mu.Unlock()
	return a.flush(txExtras{writeState: writeState, blob: blob})
}

// append makes blob durable, as a rule in the journal. If the blob is large or the journal is full,
// append writes it to bbolt and waits for that. If it returns wire.ErrNoSpace, nothing was written.
//
// treeSuspect says that a background check (a scrub) may have found bbolt's tree damaged. A
// transaction could then fail and halt the store, so even a large blob goes to the journal if
// it fits.
func (a *activeSegment) append(seq uint64, blob []byte, treeSuspect bool) error {
	if len(blob) >= a.directBytes && !treeSuspect && a.journalHasHadRecord() {
		// If bbolt lacks disk space, go on to the journal, which may still have some. Elections on
		// a full disk depend on that, because the votes of many groups together can make a
		// large blob.
		if err := a.bypassJournal(seq, blob); !errors.Is(err, wire.ErrNoSpace) {
			return err
		}
	}

	err := a.toJournal(seq, blob)
	if errors.Is(err, journal.ErrFull) {
		// Wait for the transaction in progress, which frees space in the journal, and try again.
		release := a.excludeTransactions()
		err = a.toJournal(seq, blob)
		release()
	}
	if errors.Is(err, journal.ErrFull) {
		return a.bypassJournal(seq, blob)
	}
	return err
}

// journalHasHadRecord reports whether a record was ever synced to the journal. Until then, even a
// large blob goes to the journal. If the bbolt file goes missing, that record tells the next start
// that the file was in use (see checkOrphanJournal). The trace that bypassJournal leaves would not
// do, because it is not synced.
func (a *activeSegment) journalHasHadRecord() bool { return a.backlog().cursor.Seq != 0 }

// bypassJournal writes the backlog and blob straight to bbolt. The journal gets only a trace: an
// unsynced mark that blob seq has existed. If the bbolt file is replaced with an older copy, the
// next start finds the trace without the blob, and so notices the loss.
func (a *activeSegment) bypassJournal(seq uint64, blob []byte) error {
	if err := a.flush(txExtras{blob: blob}); err != nil {
		return err
	}
	a.journalWriter.Trace(seq)
	return nil
}

// toJournal makes blob durable in the journal and adds it to the backlog. It first releases the
// journal's records that have reached bbolt.
func (a *activeSegment) toJournal(seq uint64, blob []byte) error {
	a.journalWriter.Release(a.backlog().next)
	cursor, err := a.journalWriter.Append(seq, blob)
	if err != nil {
		return err
	}
	crashpoint.Here(crashpoint.JournalSynced)
	a.stats.journalled.Add(1)
	// Copy the blob, because the caller reuses its buffer.
	blob = append(byteio.Borrow(len(blob)), blob...)
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.blobs = append(a.mu.blobs, blob)
	a.mu.cursor = cursor
	a.mu.bytes += int64(len(blob))
	a.mu.journalSpace += journal.Room(len(blob)) // the size of its record in the file
	a.mu.journalBytes = a.journalWriter.Size()
	return nil
}

// txExtras is what a transaction writes besides the backlog.
type txExtras struct {
	// writeState, if set, writes the state of all groups. Only a segment's first transaction has
	// it.
	writeState func(*bolt.Tx) error
	// blob, if set, is one more blob, which follows those of the backlog and is not in the journal.
	// Only the committing goroutine may set it.
	blob []byte
	// final says that no blob will follow in this segment. The end record notes that, so that a
	// start does not need the journal.
	final bool
}

// excludeTransactions waits for the transaction in progress, and lets no other goroutine begin one
// until release.
func (a *activeSegment) excludeTransactions() (release func()) {
	a.txLock <- struct{}{}
	return func() { <-a.txLock }
}

// flush writes the backlog and extras to bbolt in one transaction, together with a new end record.
func (a *activeSegment) flush(extras txExtras) error {
	release := a.excludeTransactions()
	defer release()
	pending := a.backlog()
	blobs := pending.blobs
	if extras.blob != nil {
		// Clip makes append copy, so that it does not write into the backlog's array.
		blobs = append(slices.Clip(blobs), extras.blob)
	}

	switch {
	case pending.broken():
		return pending.err
	case len(blobs) == 0 && !extras.final:
		return nil
	}

	// The end record says where the blobs in bbolt end, and where in the journal the later
	// ones begin.
	end := endRecord{next: pending.next + uint64(len(blobs)), cursor: pending.cursor, final: extras.final}
	size, err := a.transact(func(tx *bolt.Tx) error {
		if extras.writeState != nil {
			if err := extras.writeState(tx); err != nil {
				return err
			}
		}
		for i, blob := range blobs {
			if err := putBlob(tx, pending.next+uint64(i), blob); err != nil {
				return err
			}
		}
		return tx.Bucket(bucketEnd).Put(endRecordKey, encodeEndRecord(a.num, uint64(tx.ID()), end))
	})
	a.mu.Lock()
	defer a.mu.Unlock()

	a.mu.err = err
	if err != nil {
		return err
	}

	crashpoint.Here(crashpoint.JournalFed)
	// Keep the blobs that joined the backlog during the transaction.
	a.mu.blobs = append([][]byte(nil), a.mu.blobs[len(pending.blobs):]...)
	a.mu.next = end.next
	a.mu.bytes -= pending.bytes
	a.mu.journalSpace -= pending.journalSpace
	a.mu.fileBytes = size

	// A reader that begins from now on does not see the flushed blobs. If an earlier one may still
	// have them, they are left to the garbage collector.
	if a.readers.Load() == 0 {
		for _, blob := range pending.blobs {
			byteio.Recycle(blob)
		}
	}
	return nil
}

// transact runs fill in a write transaction and commits it. It returns how much of the file is then
// in use. A panic or a memory fault in bbolt becomes an error (onPanic).
//
// A full disk gives wire.ErrNoSpace only if the meta page was not written. The old tree is then
// untouched, and another try is safe.
func (a *activeSegment) transact(fill func(*bolt.Tx) error) (size int64, err error) {
	var tx *bolt.Tx
	defer onPanic(func(v any) {
		err = errors.Join(fmt.Errorf("bbolt panicked: %v", v), rollbackAfterPanic(tx))
	})()
	if err := a.checkMeta(); err != nil {
		return 0, err
	}

	tx, err = a.db.Begin(true)
	if err != nil {
		return 0, err
	}
	if err := fill(tx); err != nil {
		return 0, errors.Join(err, tx.Rollback())
	}

	id := tx.ID()
	commitErr := a.files.commit(tx)

	// Each commit raises the transaction id in the meta page. If a new read transaction still sees
	// an id below that of tx, the commit has not written its meta page.
	untouched := false
	viewErr := a.view("meta", func(now *bolt.Tx) error {
		size = now.Size()
		untouched = now.ID() < id
		return nil
	})
	err = errors.Join(commitErr, viewErr)
	switch {
	case err == nil:
		st := tx.Stats()
		a.stats.transacted(&st)
	case untouched && fileutil.IsDiskFull(err):
		err = fmt.Errorf("%w: %w", wire.ErrNoSpace, err)
	}
	return size, err
}

// finish moves everything to bbolt and removes the journal. On failure the journal stays, as after
// a crash.
func (a *activeSegment) finish() error {
	if err := a.flush(txExtras{final: true}); err != nil {
		return err
	}
	return removeIfExists(a.files, journalPath(a.path))
}

// withBlobs calls use with a function, get, that returns the blob with any sequence number from
// minSeq on. The blobs are valid until use returns. If all of them are in the backlog, the bbolt
// file is not touched.
func (a *activeSegment) withBlobs(minSeq uint64, use func(get func(seq uint64) ([]byte, error)) error) error {
	a.readers.Add(1)
	defer a.readers.Add(-1)
	b := a.backlog() // read it first, so that the transaction below has every blob before b.next
	var flushed *bolt.Bucket
	get := func(seq uint64) ([]byte, error) {
		if seq >= b.next && seq-b.next < uint64(len(b.blobs)) {
			return b.blobs[seq-b.next], nil
		}
		if blob := getBlob(flushed, seq); blob != nil {
			return blob, nil
		}
		return nil, lostBlob(a.path, seq)
	}
	if minSeq >= b.next {
		return use(get)
	}

	return a.view(blobName(minSeq), func(tx *bolt.Tx) error {
		flushed = tx.Bucket(bucketBlobs)
		return use(get)
	})
}

// view runs fn in a read transaction. key names the place that is read, for use in errors.
//
// If the disk fails a read, view returns an I/O error, which may be transient. Any other error,
// panic or memory fault becomes a *CorruptionError, which makes the caller treat the data as lost.
func (a *activeSegment) view(key string, fn func(*bolt.Tx) error) (err error) {
	var mapped uintptr
	defer onPanic(func(v any) {
		err = a.faultAsIOError(v, mapped)
		if err == nil {
			err = &CorruptionError{
				File:   a.path,
				Key:    key,
				Detail: fmt.Sprintf("bbolt cannot read it: %v", v),
			}
		}
	})()

	if err := a.checkMeta(); err != nil {
		return err
	}
	err = a.db.View(func(tx *bolt.Tx) error {
		// Note where the file is mapped, for faultAsIOError. The address is stable while a
		// transaction is open.
		mapped = a.db.Info().Data
		return fn(tx)
	})
	if _, typed := errors.AsType[*CorruptionError](err); err != nil && !typed {
		err = &CorruptionError{File: a.path, Key: key, Detail: err.Error()}
	}
	return err
}

// faultAsIOError returns an I/O error if the panic value v is a memory fault within the file, which
// bbolt has mapped at the address mapped. That is how the kernel reports a failed read of a
// mapping. For a fault beyond the file's end it returns nil, because the cause is a damaged pointer
// or a truncated file.
func (a *activeSegment) faultAsIOError(v any, mapped uintptr) error {
	fault, ok := v.(interface{ Addr() uintptr })
	if !ok || mapped == 0 || fault.Addr() < mapped {
		return nil
	}
	info, err := a.boltFile.Stat()
	if err != nil {
		return err
	}
	if at := uint64(fault.Addr() - mapped); at < uint64(info.Size()) {
		return fmt.Errorf("read byte %d of %s: %w", at, a.path, syscall.EIO)
	}
	return nil
}

// putBlob stores blob under the key seq. A small blob is stored as a value, and a large one in a
// nested bucket of its own.
func putBlob(tx *bolt.Tx, seq uint64, blob []byte) error {
	blobs := tx.Bucket(bucketBlobs)
	blobs.FillPercent = 1 // keys only rise, so a page that was split half empty would never fill
	if len(blob) <= ownBucketBytes {
		return blobs.Put(sequenceKey(seq), blob)
	}
	own, err := blobs.CreateBucket(sequenceKey(seq))
	if err != nil {
		return err
	}
	return own.Put(blobKey, blob)
}

// getBlob returns the blob that putBlob stored under seq, or nil. The result is valid until the
// transaction ends.
func getBlob(blobs *bolt.Bucket, seq uint64) []byte {
	if blobs == nil {
		return nil
	}
	key := sequenceKey(seq)
	if blob := blobs.Get(key); blob != nil {
		return blob
	}
	if own := blobs.Bucket(key); own != nil {
		return own.Get(blobKey)
	}
	return nil
}

// rollbackAfterPanic rolls tx back after a panic in it, so that the file can be closed.
func rollbackAfterPanic(tx *bolt.Tx) (err error) {
	if tx == nil {
		return nil
	}
	defer onPanic(func(v any) { err = fmt.Errorf("rollback panicked: %v", v) })()
	return tx.Rollback()
}
