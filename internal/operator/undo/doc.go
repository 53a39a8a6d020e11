// Package undo puts some keys of a running keyspace back as they were, with ordinary writes.
//
// [Compare] merges the saved keys with the live ones into a [Plan]. [Plan.Apply] writes it in as
// few transactions as the keyspace's limits allow. Each transaction compares the last revision of
// every key that it writes with the one that Compare has read, so it never overwrites a later
// change. The package keeps no record of its progress: to continue, compare again.
package undo
