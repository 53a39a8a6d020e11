// Package undo puts some keys of a running keyspace back as they were, with ordinary writes. It
// goes back to a moment, or takes back one change.
//
// [Compare] reads the live keys, and lists in a [Plan] how they differ from the saved ones.
// [Plan.Apply] writes it in as few transactions as the keyspace's limits allow. Each transaction
// compares the last revision of every key that it writes with the one that Compare has read, so it
// never overwrites a later change. The package keeps no record of its progress: to continue,
// compare again.
//
// # Files
//
//	selection.go    the keys and prefixes that the user has named
//	compare.go      pairs each saved key with the live one
//	live.go         reads a range of live keys
//	lookup.go       reads many single live keys in few requests
//	plan.go         decides what becomes of each key
//	apply.go        writes a plan, beside other writers
//	kubernetes.go   recognizes the objects of Kubernetes
//	encryption.go   finds values that kube-apiserver may be unable to decrypt
package undo
