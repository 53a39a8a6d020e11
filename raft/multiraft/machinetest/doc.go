// Package machinetest checks a state machine against its contract: multiraft.StateMachine,
// multiraft.Snapshotter, and the durability of a machine on disk. A violation would make replicas
// differ. A running cluster notices that only if the machine is a multiraft.Comparable, and only
// after it may have given wrong answers.
//
// The checks compare snapshot bytes and the results of later commands, and inject read errors,
// write errors and crashes. They call the machine as the engine does, from one goroutine at a time.
// The commands of an entry share its index and come in one batch, indexes have gaps, the batch is
// cleared after the call, and the commands' data must not change. A frozen state is written once,
// by another goroutine, and closed once.
//
//	machinetest.Run(t, machinetest.Harness{
//		New:     func(testing.TB) multiraft.Snapshotter { return newInventory() },
//		Command: func(rng *rand.Rand) []byte { return someOrder(rng) },
//	})
package machinetest
