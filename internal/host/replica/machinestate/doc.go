// Package machinestate keeps the directories of an embedder's machines, and three records about
// those machines.
//
// [Directories] are where the machines of Config.DiskKinds keep their state.
//
// [Ownership] says which state flotilla has written, and so may erase. A node that rejoins sets
// that record aside with its logs, so the states that its machines have kept are copied before they
// are replaced. The same directory holds those copies.
//
// [RestoreNotes] has the term of the snapshot that a machine was restored from. The machine itself
// stores only the index, because Restore is not told the term.
//
// [NoteKinds] keeps the machine version with which each kind of machine came to the node.
//
// [TypeOf] tells the machine of package kv from a program's own, for a recovery.
package machinestate
