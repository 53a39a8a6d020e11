// Package backup ships the changes of all keyspaces to a directory or a bucket as they happen, and
// restores any keyspace to any moment from there. docs/backup.md is the manual. DESIGN.md lists
// each kind of object and gives the reasons, and FORMAT.md gives the bytes.
//
//	shipper := backup.Start(node, dir, logger) // at every node, after keyspaces.Node.Start
//	defer shipper.Close()
//
//	r, err := backup.Open(ctx, backup.Source{Location: bucket.Location{URL: "/mnt/backups"}})
//	state, err := r.Restore(ctx, "team-a", backup.Moment{Time: noon})
//
// # What is stored
//
// A keyspace's history consists of a base, which is its whole state at one index of its log, and
// the commands that it applied since, each with its time. Applying them to the base again gives
// exactly the state at any later index, with leases, users and history.
//
// A section is one base or one run of commands, compressed and encrypted by itself. An object is a
// series of sections with an index in plain text at its end. Every five seconds a node puts the new
// sections of all keyspaces that it leads into one object, a pack. Later one node, the coordinator,
// sorts the sections of many packs into the folders of their keyspaces. It needs no private key for
// that.
//
// An object that is made of sections never changes, but some small records are overwritten.
// Sections may overlap, because a new leader can ship again what the old one
// shipped; they agree where they do.
//
// A timeline is one history of a cluster. A revert of all disks or a recovery can begin another,
// and each gets a folder of its own (DESIGN.md#timelines).
//
// # Packages
//
// This package only names the API: shipper.go for a node, and reader.go for a restore. Each of
// these packages does a part of the work, and imports only the ones above it
// (DESIGN.md#the-packages):
//
//	internal/storage   what a kind of bucket may offer besides the basic requests
//	internal/records   the format: the keys, and the encoding of each object
//	bucket             directories and S3
//	internal/contents  listing and reading what a location contains
//	internal/read      restores, verifications, key histories and purges, which no node runs
//	internal/local     what the jobs of one node share
//	internal/progress  how far each group has been uploaded
//	internal/timeline  forks, the heartbeat, recoveries and missing writes
//	internal/ship      rounds, packs, sorting, audits and the retention
//
// To follow an upload, begin with the package comment of ship; for a fork, with timeline; and for a
// restore, with read.
package backup
