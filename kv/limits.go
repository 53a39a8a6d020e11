package kv

// These are the limits of the state machine. Every replica of a group must have the same ones, or
// the same command could have different results. So they are constants, and change only together
// with commandVersion, the version that every command begins with.
const (
	// MaxSessions bounds the sessions of one group. A session keeps the results of one client's
	// recent writes, so that a write which is sent again is not applied twice. A client has one
	// session per group, so this is the number of clients that can write to a group at the same
	// time.
	MaxSessions = 4096
	// MaxWindow bounds the results that are kept for one session. A client numbers its writes, and
	// acknowledges a number by promising never to repeat a lower one. Only the MaxWindow numbers
	// from there on are accepted: after it has acknowledged 10, those are 10 to 4105. That is
	// enough for a client with 1,024 concurrent callers and a few slow writes.
	MaxWindow = 4096
	// MaxResults bounds the results that are kept for all sessions of one group. Each takes 16
	// bytes, so together they take at most 16 MiB.
	MaxResults = 1 << 20
	// MaxPageBytes bounds one page, which is the answer to a query that lists items (keys with
	// their values). So a page fits into a network frame of 2 MiB. A single item that is larger
	// gets a page of its own.
	MaxPageBytes = 1 << 20

	// raiseMargin is what OpRaise adds to a revision that is above its floor already. It allows for
	// the writes that were lost.
	raiseMargin = 1_000_000_000
	// maxFloor bounds the floor of OpRaise, so that the revision keeps room to grow.
	maxFloor = 1 << 62

	// firstResults is the initial number of slots in the ring buffer that holds a session's
	// results. It is small, because most clients make one write at a time.
	firstResults = 8
	// resultBytes is the largest size of an encoded result: the header of an array (1 byte), the
	// status (2), and two 64-bit numbers (9 each).
	resultBytes = 1 + 2 + 9 + 9
	// itemOverhead is the most bytes that an encoded item takes in addition to its key and value:
	// the lengths of those two (5 each), and a revision (9).
	itemOverhead = 5 + 5 + 9

	// maxRecordBytes is the largest size of one record in a snapshot of the machine's state: the
	// header of an array (1 byte), and the largest item.
	maxRecordBytes = 1 + MaxKeyBytes + MaxValueBytes + itemOverhead
	// fillBytes is how much of a snapshot is read at a time. flushBytes is the size of the buffer
	// through which a snapshot is written.
	fillBytes  = 64 << 10
	flushBytes = 64 << 10
)
