// Package journal makes records durable with one write and one sync each, in a file that is used as
// a ring.
//
// The caller copies records to a store of its own, saves the Cursor with them, and releases their
// space. After a crash, Scan returns the records that follow the saved Cursor. A file has only ever
// one Writer, so a torn record is never written again.
//
// Every sector ends in a trailer that names its record. A torn write leaves an intact trailer of an
// older record; bit rot does not. That is how Scan tells the two apart, even in the last record.
// Only trailers have checksums: the caller must verify the data.
//
// The package has no clock and no goroutine, so a simulator can run it. raft/logstore/FORMAT.md
// has the bytes.
package journal
