// Package catalog keeps a node's durable metadata in the bbolt file catalog.db. Two things in it
// belong to the node alone: its identity, and its incarnation, which counts its starts. The rest is
// what group 0 has agreed on: the settings, the topology (the cluster's nodes), the table of
// groups, the routing of keys to groups, and the epoch. The file also has the index up to which
// group 0's log is applied.
//
// The package hides bbolt and the file's records. Every change is one transaction. Versions, epoch,
// incarnation and applied index only rise. bbolt has no checksums on data pages, so each record has
// a CRC32C over its key and body. One more record, the seal, lists all the others.
//
// A Catalog is also the deterministic state machine of group 0: Apply takes committed commands, and
// nodes that applied the same commands hold the same state (View.Digest).
//
// Any goroutine may call any method. Reads (View) come from memory and never block. Changes are
// made one at a time. If a commit returns an error, nobody knows whether it is on disk, so the
// catalog is halted. To keep a full disk from causing that, free space is checked before a commit.
// If there is too little, the change is refused with wire.ErrNoSpace and may be repeated.
//
// In this example, Born says that the catalog already belongs to a cluster, and birth is the
// initial state of a new one:
//
//	c, err := catalog.Open(filepath.Join(dir, "catalog.db"), catalog.Options{})
//	if !c.View().Born { err = c.Bootstrap(birth) }
//	incarnation, err := c.NextIncarnation()
//	results, err := c.Apply(last, commands) // group 0's commands, in log order
//	group := c.View().Routing.Of(key)
//
// # Files
//
// The state:
//
//	view.go, group.go     View: the nodes, groups and routing at one moment
//	bootstrap.go          the initial state, and the validation of every state
//	quorum.go             whether a group keeps its quorum without a node
//	version.go            the program version that a node registers
//	registration.go       what a node tells its peers about its catalog
//	limits.go, errors.go  bounds and errors; usage.go: how much of each bound is used
//
// The commands of group 0, each with the part of the state that it changes:
//
//	command.go, result.go  their encoding and their results
//	apply.go, pending.go   applying a batch to a copy of the view
//	command_*.go           nodes, groups and routing
//	token.go               join tokens
//	tombstone.go           deleted groups
//	corrupt.go             corrupt replicas and disks
//	fragile.go             groups that cannot outlast one lost disk
//	recovery.go            a lost majority of group 0
//	restoredids.go         the group ids that a restore skips
//	keyspace.go            names; import.go: imports
//	named.go               the names of a program's own groups; nameindex.go: finding a name
//	swap.go                replacing a keyspace by its successor
//	policy.go              giving a successor its tenant, access and settings with its name
//	setaside.go            freeing a keyspace's name, and keeping its data
//	stage.go               where a keyspace is in its life
//	tenure.go              how a keyspace has had the name that it has lost
//	tenure_level8.go       keyspaces that have lost it below upgrade level 9
//	tenant.go              the id of a tenant, which outlasts restores
//	provenance.go          whose data a keyspace begins with
//	follower.go            the other clusters that have copied keyspaces
//	reservation.go         names that are reserved for their tenants; reservations.go: their table
//	reservation_level9.go  names that were lost below upgrade level 10
//	reservation_level10.go names that were lifted or forgotten below upgrade level 11
//	missing.go             what a restore has not brought back
//	standby.go             the cluster that this one follows, and whose certificates a keyspace
//	                       accepts for that
//	access.go              who may use a keyspace; revocation.go: revoked certificates
//	leaveout.go            removing a group from a saved catalog, and reserving its name
//	correction.go          lowering the time of a revocation that a fast clock has dated
//	revokednames.go        the revocations of keyspaces, packed into pages
//	settings.go, backup.go the operator's settings, zones and the backup's target
//	founding.go            the mark that tells two clusters with one id apart
//	upgrade.go             the upgrade level
//	raise.go               what a rise converts, in the log and in a restore
//
// Storage:
//
//	catalog.go                     Catalog: opening it, and its transactions
//	file.go, lock*.go              creating, checking and locking the bbolt file
//	copy.go                        a copy of the file, for data that is set aside
//	scrub.go                       repairing the file
//	record.go, table.go            checksummed records, and the table of groups
//	pages.go                       the tables of revoked and of reserved names
//	starterrors.go                 errors of a node whose settings or program do not fit
//	state.go, format.go            the records of a state, and their versions
//	shared.go, snapshotstate.go    the state that is sent to a joining node or put in a snapshot
package catalog
