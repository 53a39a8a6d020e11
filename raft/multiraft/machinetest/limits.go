package machinetest

import "time"

// Sizes of the checks: large enough for about a hundred commands of each kind, small enough for a machine on disk.
const (
	// history is how many commands make a state.
	history = 600
	// onward is how many follow, to see whether two machines go on alike.
	onward = 200
	// batch is how many commands are applied at once where it does not matter.
	batch = 64
	// probedEntries entries of perEntry commands each show whether all commands of an entry count.
	probedEntries, perEntry = 50, 4
	// places is the number of offsets at which a state is truncated or damaged.
	places = 100
	// timeout is how long Apply may take while a frozen state is written. It only has to detect a deadlock.
	timeout = 20 * time.Second
)
