// Package progress tracks how far each group is uploaded ("shipped") to the backup.
//
// A series is one run of the backup, with one location and one set of encryption keys. It begins
// with a base, a full copy, of every keyspace. The commands after the base follow in rounds. For
// each group, a node knows up to two things:
//
//   - The position says up to which log index the group is shipped in the present series.
//   - The backlog lists the commands that the local replica applied after that position, as applied
//     points: log indexes with their revisions and times. A group with a backlog is pending, and
//     the next round checks it.
//
// Normally a group's leader ships it, but any replica may become the leader. So every replica keeps
// its backlog until it learns that the commands are shipped, and every node keeps the positions of
// all groups. It learns them in three ways:
//
//   - A node that uploaded something sends the new positions to the others (Positions.Announce).
//   - A node that doubts its positions asks the others (Positions.FetchPositions).
//   - A node that starts reads the positions that it stored on its disk (Positions.Store).
//
// The files:
//
//	file.go      storing the positions over a restart
//	gossip.go    exchanging positions with the other nodes
//	position.go  Position and AppliedPoint
//	positions.go Positions, and the present series
//	rekey.go     beginning a series in the same folder, without a gap
//	tracker.go   the positions and the backlogs in memory
package progress
