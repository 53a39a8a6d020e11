// Package records is the format of the continuous backup: the key of each object, and the encoding
// of its content. It opens no bucket, and knows neither the nodes that write a backup nor its
// readers. Package contents defines the terms. server/backup/DESIGN.md says who writes and reads
// each record, and server/backup/FORMAT.md gives the bytes.
//
// Every release reads what the earlier ones stored, so no key or encoding here may change.
// A struct is encoded by the order of its fields.
//
// # Files
//
// The data:
//
//	keys.go           the keys of packs, of the groups' objects, and of intents and probes
//	extent.go         Extent: which part of a group's history something holds
//	objectwriter.go   writing an object: its sections, and their index
//	object.go         reading one
//	changes.go        the commands in a section
//	catalogdiff.go    a catalog that is stored as its difference from an earlier one
//	parenthash.go     the hash that ties a section to the history before it
//	lastcommand.go    the last command of a section, for a node without the private key
//
// The records about the data:
//
//	timelines.go      the ids of timelines, and the objects by which a timeline is found
//	markers.go        the markers of forks and recoveries
//	watermarks.go     up to when each keyspace is complete
//	inventory.go      the parts of the inventory, and their seals
//	sortedupto.go     up to where the packs are sorted
//	missingwrites.go  the writes of earlier timelines that are missing from the cluster
//	movednote.go      where the backup continued
//	heartbeat.go      the sign that a cluster runs
//	codec.go          the limits and the checksum of a record
package records
