// Package ownfield names the fields of flotilla's own messages to a keyspace. They are encoded as
// protobuf, like etcd's, whose fields package etcdfield names. A message that only one package
// reads and writes has its names in that package.
//
// The numbers are stored in logs and travel between nodes, so they never change.
package ownfield

// The message of mvccwire.OpLeaseExpire.
const (
	// ExpireLease is the id of the lease that is to expire.
	ExpireLease = 1
	// ExpireStamp identifies the last renewal that the leader had seen. A lease that has been
	// renewed since does not expire.
	ExpireStamp = 2
	// ExpireTerm is an optional Raft term. If it is set, the command takes effect only in a log
	// entry of that term.
	ExpireTerm = 3
)

// The message of mvccwire.OpSetQuota.
const SetQuotaBytes = 1

// RetireOn is the field of mvccwire.OpRetire. It is true to retire the keyspace, and false to undo
// that. A retired keyspace refuses clients' writes, because a restore has given its name to
// another.
const RetireOn = 1

// RetireSuccessor makes mvccwire.OpRetire seal the keyspace for that group, or lift that seal.
const RetireSuccessor = 2

// The message of mvccwire.OpRecover.
const (
	// RecoverRevision is the revision to which a keyspace jumps after its recovery from a lost
	// quorum.
	RecoverRevision = 1
	// RecoverTime is the time of the recovery, in milliseconds.
	RecoverTime = 2
)

// The message of mvccwire.OpCredentials.
const AskCredentialsUser = 1

// The message of mvccwire.OpPermit.
const (
	PermitNeed     = 1
	PermitKey      = 2
	PermitRangeEnd = 3
)
