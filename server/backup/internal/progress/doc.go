// Package progress tracks how far each group has been uploaded to the backup.
//
// The files:
//
//	gossip.go    how the nodes share that, and keep it over a restart
//	positions.go Positions, and the present series
//	rekey.go     beginning a series in the same folder, without a gap
//	tracker.go   how far each group is shipped, and what it has applied since
package progress
