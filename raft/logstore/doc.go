// Package logstore keeps the logs and hard states of all groups of a node in bbolt files.
//
// One Commit writes the updates of any number of groups as one value, a blob, to a journal, at the
// cost of one fdatasync. bbolt gets the blobs in the background, many in one transaction. A large
// blob goes straight to bbolt instead. Truncation and compaction change an index in memory; no key
// is ever deleted. A bbolt file with its journal is a segment. One is written at a time, each start
// begins a new one, and an old one is removed when it holds no live entry. See DESIGN.md.
//
// A successful Commit survives a crash or power cut. Checksums keep damaged data from being served.
// After a failed write the store halts: it refuses all further commits.
//
// Exported names call a segment a Generation, and error texts call it an edition.
//
// One goroutine calls Commit; any number may read. Entry data is shared with readers and must
// not change.
//
//	store, err := logstore.Open(logstore.Options{Dir: "data/log"})
//	members := wire.Membership{Voters: []wire.NodeID{1}}
//	err = store.Commit([]wire.LogUpdate{{Group: 7, Create: true, Membership: members}})
//	entries, err := store.Entries(7, nil, first, last+1, 1<<20)
//
// # Files
//
//   - The API: store.go, commit.go, read.go, shape.go (validating an update), errors.go, events.go,
//     stats.go, limits.go.
//   - Segments: segment.go, active.go, sealed.go, rotate.go, index.go (where each entry is),
//     files.go, sync_*.go.
//   - Formats: blob.go, state.go (the state records that begin a segment), endrecord.go.
//   - Freeing space: drain.go, reclaim.go.
//   - Start: recover.go, replay.go, setaside.go (keeping the files of a quarantined group).
//   - Checking: scrub.go, refresh.go (repair from the page cache); reader.go and verify.go for a
//     stopped node.
package logstore
