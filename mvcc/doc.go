// Package mvcc is the state machine of a keyspace: etcd's data model of revisions, transactions and leases, as a flotilla.Durable.
//
// A node has one Store, and in it a Machine for each replica. Requests and answers are those of package mvccwire, snapshots those
// of package state. The package starts no goroutine and reads no clock: its owner calls Store.Tick.
//
// A machine's state is one ordered map (layout.go). Recent changes are in memory and the rest is in a file. Each Apply publishes
// an immutable view of both, so readers and snapshots delay no write. docs/adr/0013-keyspace-storage.md gives the reasons.
package mvcc
