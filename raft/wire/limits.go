package wire

import "math"

// These are the limits of decoding. A receiver refuses anything beyond them. So a sender must split
// a batch, the messages that it sends to a peer together, if the batch would exceed them.
const (
	// MaxNumber is the highest term, index and group id. It is only half the range of a uint64, so
	// adding a length to such a number cannot overflow.
	MaxNumber = math.MaxInt64
	// MaxEntryData is the hard limit, in bytes, for the data of one entry. The commands in an entry
	// have lower limits of their own, such as 1 MiB for a value.
	MaxEntryData = 8 << 20
	// MaxBatchMessages bounds the messages of one batch. A decoded message takes some 10 times the
	// bytes of its smallest encoding, and the limit keeps a decoded batch within 10 MiB. It still
	// has room for six messages from each of 10,000 groups.
	MaxBatchMessages = 1 << 16
	// MaxBatchEntries bounds the number of entries in all messages of one batch, which keeps the
	// decoded Entry structs within 6 MiB. A sender need not count entries if it limits the sum of
	// their Entry.Size to 4 MiB. Each Size is at least entryOverhead, 32 bytes, and 4 MiB divided
	// by 32 is this limit.
	MaxBatchEntries = 1 << 17
	// MaxMembers bounds the members of one group, counting both halves of a joint configuration.
	// Tests go up to 64 nodes.
	MaxMembers = 256
	// MaxChanges bounds the changes of membership that are made in one step. It is enough to add 32
	// voters and remove 32 others.
	MaxChanges = 64
	// MaxDetail bounds Error.Detail in bytes. It is enough for a sentence that says what has failed
	// and what to do next.
	MaxDetail = 512
)
