package wire

import "math"

// Limits of decoding. A receiver refuses anything beyond them, so senders must split their batches.
const (
	// MaxNumber bounds every term, index and group: half the range is left, so that no sum of one
	// of these and a length overflows.
	MaxNumber = math.MaxInt64
	// MaxEntryData is the hard limit for the data of one entry. Commands have lower limits (1 MiB
	// a value).
	MaxEntryData = 8 << 20
	// MaxBatchMessages bounds the messages of one batch. A decoded message takes some 10 times the
	// bytes of its smallest encoding, and the limit keeps a decoded batch within 10 MiB. It still
	// has room for six messages from each of 10,000 groups.
	MaxBatchMessages = 1 << 16
	// MaxBatchEntries bounds the entries of all messages of one batch, which keeps them within 6
	// MiB when decoded. A sender that puts at most 4 MiB of entries into a batch, by Entry.Size,
	// stays within it, because every entry counts entryOverhead bytes at least.
	MaxBatchEntries = 1 << 17
	// MaxMembers bounds the members of one group, counting both halves of a joint configuration.
	// Tests go up to 64 nodes.
	MaxMembers = 256
	// MaxChanges bounds one set of changes: enough to exchange 32 voters in one step.
	MaxChanges = 64
	// MaxDetail bounds Error.Detail in bytes: enough for a sentence with its next step.
	MaxDetail = 512
)
