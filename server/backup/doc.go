// Package backup ships the changes of all keyspaces to a directory or a bucket as they happen, and brings any keyspace back to any moment
// from there. docs/backup.md is the manual, and docs/internals/adr/0026-continuous-backup.md gives the reasons.
//
//	shipper := backup.Start(node, dir, logger) // at every node, after keyspaces.Node.Start
//	defer shipper.Close()
//
//	r, err := backup.Open(ctx, backup.Source{Location: bucket.Location{URL: "/mnt/backups"}})
//	state, err := r.Restore(ctx, "team-a", backup.Moment{Time: noon})
//
// # What is stored
//
// A keyspace's past is a base, which is its whole state at one index of its log, and the commands that it has applied since, each with its
// time. Applying them to the base again gives exactly the state at any later index, with leases, users and history.
//
// A section is one base or one run of commands, compressed and encrypted by itself. An object is a series of sections with an index in
// plain text at its end. Every five seconds a node puts the new sections of all keyspaces that it leads into one object, a pack. Later the
// caretaker sorts the sections of many packs into the folders of their keyspaces. It needs no private key for that.
//
// Objects never change. Sections may overlap, because a new leader can ship again what the old one has shipped; they agree where they do.
//
// Each Life of a cluster has a folder of its own (docs/internals/adr/0029-lives-and-audits-of-the-backup.md).
//
// # Files
//
// The format:
//
//	object.go     sections and the index; sealing and opening them
//	keys.go       the names of objects
//	changes.go    the commands in a section
//	tie.go        what ties a section to the history before it
//	lives.go      the lives that a place has, and choosing one
//	roll.go       up to when each keyspace is complete
//
// At the nodes:
//
//	shipper.go    Shipper: its rounds
//	report.go     its figures, findings and metrics
//	ledger.go     how far each group is shipped, and what it has applied since
//	gossip.go     how the nodes share that, and keep it over a restart
//	pack.go       building and sending a pack
//	base.go       large bases, and the snapshots of groups that are no keyspaces
//	configure.go  checking and storing the settings
//	claim.go      choosing the folder of the cluster's life
//	history.go    finding another history in that folder
//	doubt.go      holding its last pieces against the logs
//	reconcile.go  holding it against a recovered catalog
//	audit.go      comparing the folder with what was shipped
//	refill.go     shipping again what is missing
//	farewell.go   the last commands of a deleted keyspace
//	rekey.go      going on under other keys
//	caretaker.go  which node looks after the whole folder
//	tidy.go       sorting packs into folders
//	readback.go   reading an object back before those that it replaces go
//	retention.go  removing what no kept moment needs
//
// Reading:
//
//	reader.go     Reader: finding a cluster and the pieces of a keyspace
//	life.go       which pieces lead to a moment
//	mixture.go    refusing pieces of two histories
//	soundness.go  mixtures and lost ends among all keyspaces
//	replay.go     Restore
//	patient.go    downloads and listings that go on where they broke off
//	faults.go     telling a damaged piece from a passing error
//	detour.go     other ways to a moment, around such pieces
//	spool.go      fetching each pack once for all keyspaces
//	scratch.go    whether the keyspaces fit on this machine
//	verify.go     Verify
//	catalogs.go   the saved catalogs, and which one a moment has
//	terms.go      a keyspace's saved trust and settings
//	purge.go      removing a deleted keyspace
//	plan.go       what goes into an archive
//	assemble.go   an archive of the whole cluster
package backup
