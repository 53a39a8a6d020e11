// Package machinestate keeps two records about an embedder's Durable machines.
//
// [Ownership] says which state flotilla has written, and so may erase. It is a directory that
// outlasts the logs, because a node that rejoins drops those while its machines keep their files.
// It also holds copies of states whose origin is uncertain.
//
// [RestoreNotes] has the term of the snapshot that a machine was restored from. The machine itself
// stores only the index, because Restore is not told the term.
package machinestate
