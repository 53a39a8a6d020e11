// Package purge erases a deleted keyspace from the backup, and finds the places that still hold its
// data. It reads and changes the backup directly, and asks the cluster if there is one.
//
// The backup stores data by group. Over time a name can belong to several groups, its namesakes,
// and those can belong to different tenants. A purge takes three steps:
//
//  1. [Prepare] selects the groups that the request means, and checks that they are deleted.
//  2. [Plan.Execute] checks that no other cluster still uses them, asks for confirmation, and
//     erases them.
//  3. [Plan.Search] looks for remnants: copies of the keyspace, other clusters that have followed
//     it, and the bucket's noncurrent versions. It erases none of them.
//
// Nothing records a purge. An operator who has dealt with the remnants repeats it, and the repeat
// identifies the tenant from the saved catalogs and searches again.
//
// # Files
//
//	request.go   the request, and the commands that are suggested to the operator
//	plan.go      which groups to erase
//	refusals.go  the errors of a plan, and the next steps that are safe to suggest
//	guard.go     the checks against other clusters, and the erasure itself
//	search.go    whose data to search for, and recognizing a repeated purge
//	copies.go    copies in this cluster, and followers in others
//	versions.go  noncurrent versions in the bucket
//	remnants.go  the result of the search
package purge
