// Package bundle makes a node's files for `flotilla debug bundle`: what it knows about itself,
// without keys, values or secrets.
//
// It is needed when the cluster is at its worst. So each file is a request of its own to one node,
// which answers from memory, and needs neither a quorum nor its disk. A file that cannot be fetched
// is listed as missing, and does not affect the others.
//
//	source.go    makes one file at a time
//	parts.go     serves a file that is larger than a reply
//	profiles.go  the files from Go's profiler
//	recorder.go  keeps the latest lines of a node's log
//	redact.go    removes what may be data or a secret from a text
package bundle
