// Package linkwire has the replicated record of a keyspace that follows a source, and the commands
// and queries that go with it. Package mvcc applies them. Like those of package mvccwire they are
// protobuf messages, whose field numbers never change.
//
// # Files
//
//	link.go     Link: the record and its encoding
//	change.go   Change: the transitions between a link's states
//	replay.go   the items of a replay command, and the commands for leases, users and compactions
//	encoder.go  Encoder: from watch events to replay commands
//	identity.go Identity: what a keyspace tells a link about itself
//	original.go whether a link's URLs lead to the original of a standby's keyspace
//	query.go    the queries, and the fields that let a read pass
package linkwire
