package machinetest

import "time"

// These constants size the checks of a state machine. They are large enough that a check applies
// about a hundred commands of each kind, and small enough for a machine that writes to disk.
const (
	// historyCommands is how many commands a check applies to build up a machine's state.
	historyCommands = 600
	// followUpCommands is how many more commands a check applies afterwards, for example to see
	// whether a restored machine goes on like the original.
	followUpCommands = 200
	// defaultBatchSize is the number of commands in one call of Apply, in the checks for which that
	// number does not matter.
	defaultBatchSize = 64
	// probedEntries and perEntry give the shape of the logs in checkSharedIndex: the number of
	// entries, and the number of commands in each.
	probedEntries, perEntry = 50, 4
	// damageOffsets is the number of offsets at which the bytes of a saved state are truncated or
	// damaged.
	damageOffsets = 100
	// timeout is how long Apply may take while a frozen state, a copy taken for a snapshot, is
	// being written. It is generous because it only has to detect a deadlock.
	timeout = 20 * time.Second
)
