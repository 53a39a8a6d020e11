package logstore

import (
	"time"

	"flotilla/raft/logstore/boltfile"
)

// Every bound of this package, each with its reason. A blob is the data of one commit. A segment is
// one file of the log, a bbolt file, with its journal. A blob goes to the journal first, and waits
// in memory, in the backlog, until it is flushed to bbolt.
const (
	// defaultRotateBytes: a segment is scanned whole at start, and 256 MiB take about a third of
	// a second.
	defaultRotateBytes = 256 << 20
	// minRotateBytes keeps a segment above what bbolt needs for itself.
	minRotateBytes = 32 << 10
	// maxRotateBytes keeps offsets in 32 bits and the mapping moderate.
	maxRotateBytes = 2 << 30

	// defaultLockTimeout is long enough for a previous process that is just closing. If the lock is
	// held for longer, the operator has made a mistake.
	defaultLockTimeout = 2 * time.Second
	// lockPoll is how often a held lock is tried again; flock has no timeout of its own.
	lockPoll = 20 * time.Millisecond

	// defaultReserveBytes is the free space below which entries are refused: several commits at
	// their worst, so that a commit that was begun does not meet ENOSPC, which would halt
	// the store.
	defaultReserveBytes = 64 << 20
	// copiesPerBlob is how often a blob is written at most: to the journal and to bbolt.
	copiesPerBlob = 2

	// ownBucketBytes: blobs larger than this get a bucket, and so pages, of their own. bbolt keeps
	// up to four large values in its last leaf and writes that leaf again with each transaction.
	ownBucketBytes = 8 * boltfile.PageSize

	// directBytes: a blob of this size goes straight to bbolt. That takes a second sync, but an SSD
	// needs about as long to write so many bytes a second time.
	directBytes = 160 << 10

	// maxJournalBytes bounds a journal, and so the blobs that wait in memory. Readers rely on it,
	// so it is part of the format.
	maxJournalBytes = 8 << 20
	// minJournalBytes lets even the smallest segment put several commits into a transaction.
	minJournalBytes = 64 << 10
	// flushesPerJournal: the backlog is flushed to bbolt when a quarter of the journal is in use.
	// The rest takes the commits that come meanwhile.
	flushesPerJournal = 4

	// moveBytesPerCommit bounds the entries that one commit copies out of the oldest segment.
	moveBytesPerCommit = 1 << 20

	// maxBlobBytes bounds one commit. bbolt fails on values above 2 GiB; the engine admits 64 MiB
	// at a time.
	maxBlobBytes = 256 << 20

	// minMmapBytes is the minimum that is mapped at once, so that the map never has to grow under
	// readers.
	minMmapBytes = 1 << 30

	// maxReasonBytes bounds the stored reason of a quarantine.
	maxReasonBytes = 512

	// maxGroupsPerStore bounds what a marker may declare.
	maxGroupsPerStore = 1 << 20
)
