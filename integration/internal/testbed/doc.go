// Package testbed runs clusters of real flotilla or etcd processes on one machine. Every test,
// benchmark and chaos run below integration uses it to start, signal, kill, wait for and address
// nodes, and for their ports, certificates, logs and clean-up.
//
// A user chooses each node's program (Launch), network (Place) and storage (Disk). The defaults are
// the cluster's flotilla, loopback and a plain directory. The package imports nothing of etcd:
// integration/etcd/rig adds etcd's client.
//
// # Files
//
//	cluster.go      the members, and client commands
//	certificates.go the CA, and the certificates of the nodes and the administrator
//	node.go         one member, and how it starts and ends
//	args.go         the command lines of flotilla and etcd
//	http.go         requests to a node's HTTP port
//	place.go        a node's network and disk
//	ports.go        ports that stay reserved while a node is down
//	process.go      one process and its log
//	orphan_*.go     how a process ends with its parent
//	program.go      building and running programs
//	sleep.go        a sleep that a context ends
//	tempdir.go      a test's directory
package testbed
