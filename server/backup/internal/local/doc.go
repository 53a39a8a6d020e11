// Package local holds what the jobs of the backup share at one node.
//
// The files:
//
//	cluster.go      what the node knows of leaders and members
//	limits.go       the intervals and limits that jobs share
//	listingjob.go   letting a listing outlast a request
//	node.go         Node, and its lifetime
//	parenthash.go   finding the hash that ties a section to the history before it
//	readlocation.go reading a location that may hang
//	settings.go     identifying folders and series; the limits of the settings
//	target.go       Target: the opened location
//	targetwrites.go uploading pieces, packs and the inventory
//	workerrors.go   the last error of each kind of work
package local
