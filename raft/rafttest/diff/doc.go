// Command diff tests our Raft core by comparing it with go.etcd.io/raft/v3, which is called the
// reference. Both are given the same schedule, a random sequence of inputs that one seed
// determines, and what they do is compared after each step.
//
// # Pairs
//
// Every node of a cluster is a pair of two sides, or halves: one of our cores and one RawNode of
// the reference, each with a log and a disk of its own. Both get the same input (stimulus) at the
// same step: a tick, a proposal, a message from a peer, the end of a write, a crash. Then all
// output of both is collected, and
//
//   - their states must be equal: role, term, vote, leader, commit index, every entry of the log,
//     membership, what is applied, the leader's match indexes, what is durable, the election clock;
//   - their messages must be equal, message by message, field by field (type, term, index, log
//     term, commit, reject, hints, entries), after a translation that both sides share
//     (message.go);
//   - memberships must be equal, and joint ones in both sets of voters; both sides leave a joint
//     membership automatically;
//   - reads must get the same index at the same step;
//   - each must keep the safety invariants by itself (safety.go).
//
// The seed chooses one side as the carrier. Only the carrier's messages go to the network, where
// they are dropped, repeated, reordered and cut off, and are then delivered to both halves of the
// receiver. So both halves keep getting the same input, and a harmless difference (when to send an
// empty append) does not grow into two histories that cannot be compared. At the end the network
// heals, and the cluster must commit and agree with the carrier's messages alone. That reveals a
// carrier which fails to send a message that is needed.
//
// # Departures
//
// An intended difference is called a departure, and has a row in departures.go: what differs, on
// which side, and why it is safe. Each occurrence is recognised by its circumstances, not by its
// outcome alone, and counted. Where a departure changes a state, the reference is brought in line
// by an extra input. If no input can do that, the harness writes into its unexported fields
// (fields.go). A difference without a row ends the run, which prints the seed, the step, both
// states and the command that replays it.
//
//	go run . -schedules 1000 -seed 1     progress, steps a second, the table of departures
//	go run . -seed 17 -v                 one schedule, every step of it
//
// Elections are decided by the schedule and by our core's clock. The reference draws its election
// timeout from a random source that cannot be seeded, so after each step that timeout is set to
// ours (clock.go).
//
// A core leaves snapshots and storage to the program around it. Here that work is done for both
// sides alike: a snapshot is stored by both halves of a pair at the same step, the reference's
// storage compacts as far as our core does, and the data of a snapshot is what the side itself has
// committed.
package main
