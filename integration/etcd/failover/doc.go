// Package failover shows with real processes that no surviving node fails a write. Leaders and
// followers are killed, frozen and cut off, while writers go on at all other nodes, with or without
// a replica. Then all nodes are restarted in turn. No write may fail, get lost or be applied twice.
// scripts/etcd.sh failover runs the full size.
//
//	main_test.go        flags, namespaces and the two tests
//	trial_test.go       the faults, and when each begins and ends
//	writer_test.go      when and where a writer writes
//	ledger_test.go      the count of writes, and the proof that each was applied once
//	keyspaces_test.go   every kind of write of etcd's API, through etcd's client
//	counter_test.go     the writes to a counter
//	counternode_test.go the program that embeds the counter
package failover
