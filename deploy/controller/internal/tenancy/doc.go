// Package tenancy reconciles Keyspace resources with a flotilla cluster
// (deploy/DESIGN.md#a-ca-per-resource).
//
// A tenant controls its resource and its Secrets, so neither proves anything. What a resource owns
// is in its record, which is a Secret in the controller's namespace. The record has a claim on each
// of the resource's keyspaces. The resource itself carries a mark, an annotation that lists the
// keyspaces it has had.
//
// The controller may be killed between any two writes, and these rules make that safe:
//
//  1. A keyspace is claimed in the record, and its storage is reserved, before it is created
//     or grows.
//  2. A keyspace trusts the resource's CA only after its quota is set.
//  3. A CA signs only after it is trusted and recorded. Any other CA that a controller has made is
//     distrusted, except those that a lost or older record lacks.
//  4. Secrets, settings and the tenant's CAs are listed in the record before they are written, and
//     until they are removed.
//  5. The finalizer is added before the first claim. A deletion is recorded, then access is
//     revoked, and then the finalizer is removed.
//  6. A keyspace's group is recorded, and the resource is marked with its name, before a Secret
//     gives access to it. From then on, the keyspace is not created again if it goes missing.
//
// A restore brings resources, records, Secrets and keyspaces back in any order, and skips an object
// that exists. These rules make that safe:
//
//  7. A missing object is not taken as deleted. Only a deletionTimestamp or the operator's
//     annotation ends a resource's access, and a claim on retained data ends only with a deletion
//     of that data.
//  8. A resource that has had a keyspace gets no new record unless the operator sets reclaim. It
//     waits for its own record to be restored.
//  9. A mark or an old Secret shows that a resource with a new UID is the same tenant. Without
//     either, the resource waits too.
//  10. Retained data goes to a namespace with another UID only if the operator sets reclaim. A
//     restored namespace cannot be told from another team's.
//
// # Files
//
//	controller.go  the configuration, and what triggers a reconcile
//	reconcile.go   the order of the steps for one resource
//	mark.go        how a resource is recognized after a restore
//	keyspaces.go   claims, quotas and settings, which package declared applies
//	tenantlimits.go  the settings that a tenant may only lower
//	past.go        whether a new keyspace would take the place of one that the backup has
//	trust.go       which CAs the keyspaces trust
//	secrets.go     the tenant's Secrets; formats.go has their keys
//	services.go    the addresses of shards
//	retire.go      revoking access and deleting data
//	health.go      whether clients can read and write
//	address.go     whether clients accept the nodes' certificates
//	compaction.go  which keyspaces get the release's retention
//	status.go      conditions and events; metrics.go exports them
//	record.go      what one resource owns; store.go stores all records and enforces the limits
//	policy.go      the operator's limits for each namespace
//	ca.go          the CA of one resource
//	observer.go    the connection to flotilla, and the poll that notices changes there
//	names.go       the names of keyspaces and records
//	labels.go      the labels by which an uninstall finds records and Services
//	access.go      the namespaces in which the controller has its rights, and its readiness
//	limits.go      intervals and bounds
package tenancy
