package snapshotstream

// Every bound of this package, each with its reason.
const (
	// MaxBody bounds the state in one snapshot: 1 TiB is far beyond what a group is meant to hold,
	// and far from overflowing any sum of offsets.
	MaxBody = 1 << 40
	// MinChunk keeps framing below 5 % of what is sent.
	MinChunk = 1 << 10
	// MaxChunk bounds the memory that either side of a transfer needs, even with a hostile header.
	MaxChunk = 4 << 20
	// DefaultChunk takes about 2 ms on a 1 Gbit/s link. That is small enough for smooth pacing, and
	// large enough that framing costs only 0.01 %.
	DefaultChunk = 256 << 10

	// MaxHeader bounds an encoded header, in later versions too. The largest one today, with 256
	// nine-byte ids in three lists, takes less than half.
	MaxHeader = 16 << 10

	// Kept is how many snapshots of a group are kept: the newest, and one to fall back to while the
	// newest is sent or read.
	Kept = 2

	// defaultReserveBytes of free space are not used for large snapshots, because the log needs
	// them more.
	defaultReserveBytes = 128 << 20
	// spaceCheckBytes is how often free space is checked while a snapshot of unknown length is
	// written.
	spaceCheckBytes = 4 << 20

	// syncIntervalBytes is how often a new snapshot is synced while it is written. One sync of a
	// whole large file would stall every commit on that disk.
	syncIntervalBytes = 4 << 20

	// maxWindow bounds the bytes received between two checkpoints, and so the progress that a crash
	// can lose. At 80 MB/s it gives 20 checkpoints a second, of two fsyncs each.
	maxWindow = 4 << 20
	// windowsPerBody is how many windows a small snapshot is divided into. A broken connection
	// loses at most one window, so even twenty of them resend less than a fifth of the body.
	windowsPerBody = 128

	// recheckBytes is how many bytes before the checkpoint are read again when a transfer resumes
	// after a restart. Finish verifies the whole file.
	recheckBytes = 16 << 20

	// corruptionsAllowed is how many corrupt transfers in a row a snapshot may have. The next one
	// quarantines it.
	corruptionsAllowed = 1
	// refusalsBeforeRetry is how often a quarantined snapshot is refused before it gets another
	// try. Offers are an election timeout apart, so a hopeless snapshot costs one transfer in half
	// a minute, and a repaired link is used again.
	refusalsBeforeRetry = 16
	// maxCorruptionRecords bounds how many snapshots of a group are remembered for their corrupt
	// transfers; the oldest is forgotten.
	maxCorruptionRecords = 16
)
