// Package serve has the commands that run nodes, serve and dev, and the two that take a node's own
// flags, config and health.
//
// # Files
//
//	serve.go       runs one node until a signal, and reloads it
//	flags.go       the flags of serve; etcdflags.go has those of the etcd port
//	startempty.go  the value of --start-empty
//	node.go        starts and stops a node, which flotilla/internal/node assembles
//	pod.go         what a node does and says only in a pod of the Helm chart
//	memory.go      the memory limit and the tuning of the garbage collector
//	headroom.go    how far the heap may grow while keyspaces compete
//	room.go        how much room for garbage the heap gets otherwise
//	sdnotify.go    reports to systemd
//	certwatch.go   notices that the files of certificates have changed
//	certwait.go    waits at the start until an expired certificate is renewed
//	config.go      config print
//	health.go      asks one node over HTTP whether it is ready
//	dev.go         runs several nodes in one process
//	devcontrol.go  dev kill and dev restart
//	devdata.go     the directories of dev
//	devetcd.go     the etcd ports of dev
//	devlive.go     the display of dev
package serve
