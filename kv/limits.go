package kv

// Limits of the state machine. They are part of the replicated behaviour: every replica of a group
// must have the same ones, so they are constants and change only together with commandVersion.
const (
	// MaxSessions bounds the sessions of one group. A client has one session per group, so this is
	// the number of clients that can write to a group at the same time.
	MaxSessions = 4096
	// MaxWindow bounds how far a session's sequences may run ahead of its acknowledged mark, and
	// with it the results kept for one session. A client of 1,024 concurrent callers and a few
	// stragglers fits.
	MaxWindow = 4096
	// MaxResults bounds the results kept for all sessions of one group, 16 bytes each: 16 MiB.
	MaxResults = 1 << 20
	// MaxPageBytes bounds the keys and values of one page, so that a page stays under a frame of 2
	// MiB. A single item that is larger gets a page of its own.
	MaxPageBytes = 1 << 20

	// firstResults is the initial size of a session's ring. Most clients make one write at a time.
	firstResults = 8
	// resultBytes is the most one encoded result takes: array, status, two 64-bit numbers.
	resultBytes = 1 + 2 + 9 + 9
	// itemOverhead is the most one item of a page takes beyond its key and value: two length
	// headers, a revision.
	itemOverhead = 5 + 5 + 9

	// maxRecordBytes is the most one record of a state takes: the largest item and its array.
	maxRecordBytes = 1 + MaxKeyBytes + MaxValueBytes + itemOverhead
	// fillBytes is how much of a state is read at a time; flushBytes is the buffer size for
	// writing one.
	fillBytes  = 64 << 10
	flushBytes = 64 << 10
)
