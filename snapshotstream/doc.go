// Package snapshotstream defines the checksummed format of a group's snapshot and keeps snapshots
// on disk. Store owns the files, and Shelf adapts it to the engine's SnapshotStore interface.
// Package courier moves snapshots between nodes.
//
// Reading or writing takes one chunk of memory, whatever the size of the state. Any changed bit is
// detected before a snapshot is installed. Bytes confirmed as received are durable, and a transfer
// resumes after them. After a crash at any step, a new snapshot is either complete or absent.
//
// A snapshot's ID is derived from its content. If two nodes write equal bytes for equal states,
// they hold the same snapshot, and one can resume a transfer that the other began. DESIGN.md has
// the steps, FORMAT.md the bytes.
//
//	enc, err := snapshotstream.NewEncoder(w, header) // the header of a finished snapshot
//	_, err = io.Copy(enc, body)
//	err = enc.Close() // fails unless body was what the header says
//
//	dec, err := snapshotstream.NewDecoder(r)
//	_, err = io.Copy(machine, dec) // nil only if every byte up to the end of r was right
//
// # Files
//
//   - The format: header.go, chunk.go, encode.go, decode.go; errors.go, limits.go.
//   - The store: store.go, names.go, files.go, snapshot.go (reading), reference.go (snapshots
//     without a file), shelf.go (the engine's adapter).
//   - Writing: create.go, import.go, draft.go (the temporary file of both).
//   - Receiving: staging.go (a partial snapshot), receiver.go, checkpoint.go (how much of it is
//     durable).
//   - Start: scan.go, plan.go. Checking: scrub.go, list.go.
package snapshotstream
