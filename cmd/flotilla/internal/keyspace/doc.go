// Package keyspace has the subcommands of "flotilla keyspace", except restore, which is in package backup.
//
// # Files
//
//	keyspace.go      create, list, delete and quota
//	settings.go      get and set
//	access.go        trust, distrust, open, close, access, forget, suspend and resume
//	importexport.go  import and export; importprefix.go imports one prefix of a shared etcd
//	copy.go          copy
//	usage.go         show and top; callers.go has the clients, slow requests and expiring certificates of show
//	space.go         why a keyspace is full, for show; compact
//	follow.go        follow and compare; switch.go has switch and finish, and link.go shows the link
//	failover.go      switch and finish with --all; summary.go folds the results of many keyspaces into one screen
package keyspace
