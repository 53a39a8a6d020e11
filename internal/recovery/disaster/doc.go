// Package disaster carries out `flotilla cluster recover`: it brings back every group that has lost
// its quorum with some nodes (ADR 0046).
//
// It runs in the client, because only that has the private key of the backup. It keeps no state, so
// after any interruption the same call goes on. The nodes check each step themselves (package
// recovery).
//
//  1. It plans everything. A refusal comes before any change.
//  2. The survivors shut the lost nodes out, and group 0 removes them.
//  3. If a keyspace needs it, the upgrade is finalized.
//  4. All groups come back side by side: in place from a survivor, or from the backup if that
//     has more.
//
// The files:
//
//	request.go  the request, the result and the errors
//	plan.go     the plan
//	recover.go  the steps
//	removed.go  `flotilla group recover`: only the groups of kv whose majority was removed
//	backup.go   restoring the groups whose backup is newer than their survivors
//	backupcatalog.go  repeating what restricts access in the backup's later catalog
package disaster
