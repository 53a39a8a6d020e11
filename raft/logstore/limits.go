package logstore

import (
	"time"

	"flotilla/raft/logstore/boltfile"
)

// The limits of this package. They use these words:
//   - A blob is the data of one commit.
//   - A segment is one file of the log, a bbolt file, with its journal. When it is full, the store
//     rotates to a new one.
//   - A blob is appended to the journal first. It then waits in memory, in the backlog, until it is
//     flushed to bbolt.
const (
	// defaultRotateBytes is the default size at which a segment is full. A segment is scanned whole
	// at a start, and 256 MiB take about a third of a second.
	defaultRotateBytes = 256 << 20
	// minRotateBytes is the smallest such size that may be configured. It is more than bbolt needs
	// for its own pages.
	minRotateBytes = 32 << 10
	// maxRotateBytes is the largest such size. It lets offsets fit in 32 bits, and limits the
	// memory mapping.
	maxRotateBytes = 2 << 30

	// defaultLockTimeout is how long Open waits for the lock on the directory. It is enough for a
	// previous process that is just closing. If the lock is held for longer, another node is
	// running on the same directory.
	defaultLockTimeout = 2 * time.Second
	// lockPoll is the interval at which Open retries that lock, since flock has no timeout of
	// its own.
	lockPoll = 20 * time.Millisecond

	// defaultReserveBytes is the free disk space below which entries are refused. It is enough for
	// several large commits. So a commit that has begun does not run out of space, which would halt
	// the store.
	defaultReserveBytes = 64 << 20
	// copiesPerBlob is how often a blob is written at most: to the journal and to bbolt.
	copiesPerBlob = 2

	// ownBucketBytes is the size above which a blob gets a bbolt bucket, and so pages, of its own.
	// In the shared bucket, bbolt would keep up to four large blobs in the last leaf, and write
	// them all again with each transaction.
	ownBucketBytes = 8 * boltfile.PageSize

	// A blob skips the journal and goes straight to bbolt if it would fill 1/directFraction of the
	// journal, which is 819 KiB by default. On ext4 that takes four writes of the device in series,
	// and the journal only one. But at this size, a cloud's volume needs about as long to write the
	// blob twice. A blob below minDirectBytes is worth journalling on any disk.
	directFraction = 10
	minDirectBytes = 160 << 10

	// maxJournalBytes bounds a journal, and so the backlog. Code that reads a journal relies on
	// this bound, so it is part of the format.
	maxJournalBytes = 8 << 20
	// minJournalBytes is the least size of a journal. It lets even the smallest segment flush
	// several commits in one bbolt transaction.
	minJournalBytes = 64 << 10
	// The backlog is flushed to bbolt when it fills 1/flushesPerJournal of the journal. The rest of
	// the journal has room for the commits that come during the flush.
	flushesPerJournal = 4

	// moveBytesPerCommit bounds the entries that one commit copies out of the oldest segment, so
	// that this segment can eventually be removed.
	moveBytesPerCommit = 1 << 20
	// While a drain waits for entries to die, they are counted each time the log has grown by
	// 1/drainChecksPerSegment of a full segment. That walks the whole index, so not every commit
	// can do it.
	drainChecksPerSegment = 16

	// maxBlobBytes bounds one commit. It is well below bbolt's limit of 2 GiB on a value, and above
	// the 64 MiB that package multiraft commits at a time.
	maxBlobBytes = 256 << 20

	// minMmapBytes is the least size of a segment's memory mapping. It is large so that bbolt never
	// has to remap the file while readers use it.
	minMmapBytes = 1 << 30

	// maxReasonBytes bounds the stored text that says why a group's log is quarantined.
	maxReasonBytes = 512

	// maxGroupsPerStore bounds the groups that a segment's marker, the record that lists them, may
	// claim to have.
	maxGroupsPerStore = 1 << 20
)
