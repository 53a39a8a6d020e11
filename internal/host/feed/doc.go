// Package feed keeps track of the readers of the change feed at one node.
//
// A reader follows one group's log from a Cursor. This package knows where each reader stands, so
// that the node keeps the log for it, and lets readers at the same place share one read. It does
// not read logs or call other nodes: package host gives it a function for that
// (../DESIGN.md#the-change-feed).
//
//	cursor.go    a place in a group's log, and its text form
//	readers.go   the open readers, and how much log they hold back
//	share.go     one read for all readers at the same cursor
package feed
