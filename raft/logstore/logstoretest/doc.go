// Package logstoretest has a conformance suite for multiraft.LogStore, and an in-memory store that
// can crash.
//
// Run tests each rule of the contract, then compares random schedules with a simple model across
// restarts and crashes. Memory is the store for simulations. It can fail a commit or lose
// unsynced ones.
//
//	logstoretest.Run(t, func(t *testing.T) *logstoretest.Harness { ... })
package logstoretest
