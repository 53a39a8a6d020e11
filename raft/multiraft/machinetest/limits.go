package machinetest

import "time"

// Sizes of the checks: large enough for about a hundred commands of each kind, small enough for a
// machine on disk.
const (
	// historyCommands is how many commands make a state.
	historyCommands = 600
	// followUpCommands is how many follow, to see whether two machines continue alike.
	followUpCommands = 200
	// defaultBatchSize is how many commands are applied at once where it does not matter.
	defaultBatchSize = 64
	// probedEntries and perEntry give the shape of the logs in checkSharedIndex: the number of
	// entries, and the number of commands in each.
	probedEntries, perEntry = 50, 4
	// damageOffsets is the number of offsets at which a state is truncated or damaged.
	damageOffsets = 100
	// timeout is how long Apply may take while a frozen state is written. It only has to detect a
	// deadlock.
	timeout = 20 * time.Second
)
