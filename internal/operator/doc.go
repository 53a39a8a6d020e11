// Package operator is the folder of the logic that runs on an operator's machine, and acts on a
// cluster through its clients. It contains no code of its own. The commands in cmd/flotilla add
// flags, questions and output.
//
// # Packages
//
//	keyspacerestore  `flotilla keyspace restore`: one keyspace from a backup or an archive
//	disaster         `flotilla cluster recover`: plan, ask for consent, fall back on the backup
//	clusterrestore   `flotilla cluster restore`: a new cluster from what is left of a lost one
//	asidesave        `flotilla aside save`: an archive from a folder that a node has set aside
//	restorepoint     which state of the backup `flotilla keyspace restore` takes
//	purge            `flotilla backup purge`: erase a deleted tenant, and find what remains of it
//	backupcheck      compares a backup with the running cluster, for the commands that read it
//	tenantpast       reads a tenant's earlier values, for an undo and a key's history
//	undo             `flotilla keyspace undo`: put some keys back as they were
//	failover         switching all keyspaces of a standby
//	helm             the jobs of the Helm chart
//	workload         the load of `flotilla bench`
//
// The first four build on these packages of flotilla/internal/admin:
//
//	preflight  asks all reachable nodes before a command gives something up
//	saved      describes a backup, an archive or data directories in one form
//	carry      lists the properties of a keyspace that each kind of restore keeps
//	revisions  computes the revision at which a restored keyspace continues
//
// Package flotilla/salvage reads damaged data directories, and flotilla/internal/host/restore
// writes the directories of a new cluster.
package operator
