// Package aside has the command "flotilla aside", for the folders and files that nodes have set
// aside. It also tells the commands that delete a tenant where else its data is.
//
//	aside.go    the subcommands, and reaching a cluster or a stopped node's directory
//	paths.go    which folder or file the argument PATH names
//	list.go     aside list
//	save.go     aside save
//	discard.go  aside discard
//	places.go   the places that still have the data of a deleted keyspace
//	copies.go   those of the places that are copies of it, here or in other clusters
package aside
