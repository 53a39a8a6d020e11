// Package ownfield names the fields of flotilla's own messages to a keyspace. They are encoded as
// protobuf, like etcd's, whose fields package etcdfield names. A message that only one package
// reads and writes has its names in that package.
//
// The numbers are stored in logs and travel between nodes, so they never change.
package ownfield

// The message of mvccwire.OpLeaseExpire.
const (
	ExpireLease = 1
	ExpireStamp = 2
	ExpireTerm  = 3
)

// The message of mvccwire.OpSetQuota.
const SetQuotaBytes = 1

// The message of mvccwire.OpRetire.
const RetireOn = 1

// The message of mvccwire.OpRecover.
const (
	RecoverRevision = 1
	RecoverTime     = 2
)

// The message of mvccwire.OpCredentials.
const AskCredentialsUser = 1

// The message of mvccwire.OpPermit.
const (
	PermitNeed     = 1
	PermitKey      = 2
	PermitRangeEnd = 3
)
