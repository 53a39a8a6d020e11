package ledger

import "time"

const (
	// MaxAccounts bounds the accounts of one ledger. It decides which commands are refused, so all
	// replicas must agree on it. An account takes up to 64 bytes in the file, and twice that during
	// a Restore.
	MaxAccounts = 1 << 20

	// mapBytes is the address space reserved for the file: 1 GiB on 32-bit systems, else 16 GiB
	// (^uint(0)>>63 is 1 only with 64 bits). A larger file must be remapped, which stalls the group
	// until no frozen state is being written.
	mapBytes = 1 << (30 + 4*(^uint(0)>>63))
	// growBytes is by how much the file grows at least.
	growBytes = 1 << 20
	// lockTimeout is how long Open waits for another process to let go of the file.
	lockTimeout = 2 * time.Second
	// restoreBatch is how many accounts Restore writes per transaction: about a megabyte, so that
	// other groups wait little.
	restoreBatch = 1 << 14
	// bufferBytes is the buffer size for reading and writing a state.
	bufferBytes = 64 << 10
)
