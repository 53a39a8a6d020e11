// Package machinetest checks a state machine against its contract: multiraft.StateMachine,
// multiraft.Snapshotter, and the durability of a machine on disk. A violation would make replicas
// differ. A running cluster notices that only if the machine is a multiraft.Comparable, and only
// after it may have given wrong answers.
//
// The checks compare snapshot bytes and the results of later commands, and inject read errors,
// write errors and crashes. They call the machine as the engine of package multiraft does, from one
// goroutine at a time. So the machine must expect the following:
//
//   - A log entry may hold several commands. They have the same index, and come in one batch.
//   - Indexes have gaps: a command with index 7 may follow one with index 4.
//   - The batch is cleared after Apply returns, so the machine must not keep that slice.
//   - The machine must not change the data of a command.
//   - The view of the state that Freeze returns is written once, by another goroutine, and is
//     closed once. If the machine has StateSize, most views are closed without being written.
//
// A copy of a machine's files has what a killed process leaves, and not what a power cut does. So
// one check asks the kernel whether Freeze and Restore have synced anything. It needs Linux 6.5 and
// a TMPDIR on a disk, and is skipped with that reason otherwise. It sees neither the sync of a
// directory, nor that one of several files lacks its sync.
//
// A test supplies a function that makes a machine, and one that makes a random command:
//
//	machinetest.Run(t, machinetest.Harness{
//		New:     func(testing.TB) flotilla.Snapshotter { return newInventory() },
//		Command: func(rng *rand.Rand) []byte { return someOrder(rng) },
//	})
//
// For a flotilla.DiskMachine, [InDirectory] supplies all but the commands.
package machinetest
