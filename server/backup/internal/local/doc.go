// Package local holds what the backup's jobs share at one node. The jobs themselves are in the
// packages ship, timeline and progress, and package timeline defines the terms.
//
// Every job embeds the same [Node]. It gives access to the Raft groups and the catalog, ends the
// jobs' goroutines when the node stops, and keeps their last errors for status. To use the bucket,
// a job opens a [Target] for the backup's present settings.
//
// The files:
//
//	cluster.go      what the node knows of leaders and members
//	limits.go       the intervals and limits that jobs share
//	listingjob.go   letting a listing outlast a request
//	node.go         Node, and its lifetime
//	parenthash.go   reading a command from the local log, with its hash, id and time
//	readlocation.go reading a location that may hang
//	settings.go     identifying folders and series; the limits of the settings
//	target.go       Target: the opened location
//	targetwrites.go uploading pieces, packs, the inventory and the sorted-up-to mark
//	workerrors.go   the last error of each kind of work
package local
