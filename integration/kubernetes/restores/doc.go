// Package restores tests the Keyspace controller through restores of Kubernetes from a backup,
// against a real kube-apiserver. It knows the controller only from the manual, and imports none of
// its code. `scripts/kubernetes.sh restores` runs it.
//
// # Files
//
//	restores_test.go    the flags, and the course of one round
//	plan_test.go        what a seed draws
//	judge_test.go       what must hold throughout a round
//	site_test.go        a node and its tenants, and the state from which each round begins
//	tenant_test.go      the resources, and their clients
//	controller_test.go  the controller's process
//	objects_test.go     the objects of Kubernetes, and the requests for them
package restores
