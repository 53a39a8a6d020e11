// Package keyspace has the subcommands of "flotilla keyspace", except restore, which is in
// package backup.
//
// # Files
//
//	keyspace.go      create, list and delete
//	change.go        quota, open, close, suspend and resume, with the warnings of apply's plan
//	settings.go      get and set
//	connect.go       the lines to paste for a client, which create and show print
//	reuse.go         letting a new tenant have a reserved name
//	access.go        trust, distrust, access and forget
//	importexport.go  import and export; importprefix.go imports one prefix of a shared etcd
//	copy.go          copy
//	setaside.go      set-aside
//	resume.go        resuming a keyspace that is set aside
//	stage.go         the column of stages
//	usage.go         show and top
//	callers.go       the clients, slow requests and expiring certificates in show
//	space.go         why a keyspace is full, for show; compact
//	writerate.go     whether a keyspace's writes wait for their rate, for show
//	follow.go        follow and compare; link.go shows the link
//	switch.go        switch and finish
//	failover.go      switch and finish with --all
//	summary.go       folds the results of many keyspaces into one screen
//	window.go        how many keyspaces a command changes at a time
package keyspace
