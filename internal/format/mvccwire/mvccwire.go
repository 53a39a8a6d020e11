// Package mvccwire has the requests and responses of a keyspace's state machine.
//
// A request is either a command, which goes through the Raft log and may change the state, or a
// query, which only reads. It consists of one Op byte and the protobuf bytes of etcd's request. A
// response (Answer) is a status byte, the keyspace's revision and the protobuf bytes of etcd's
// response without its header. The package needs no protobuf library.
package mvccwire

import (
	"encoding/binary"
	"errors"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/ownfield"
)

// Kind is the name of the kind of state machine that a keyspace's group has.
const Kind = "keyspace"

// DefaultQuota is the quota of a keyspace that was given none, in bytes.
const DefaultQuota int64 = 2 << 30

// Op says what a request asks for. The numbers are stored in logs.
type Op byte

// The ops. The comment of each says whether it is a command or a query. Unless the comment says
// otherwise, the messages are those of etcd's call of the same name.
//
// The owner is the sender of a request that names no Caller, and may do everything. Package
// linkwire describes the link to a source. A pair is a key with its value.
const (
	OpRange       Op = iota + 1 // query
	OpPut                       // command
	OpDeleteRange               // command
	OpTxn                       // command, or query if it has no put and no delete
	OpCompact                   // command
	OpLeaseGrant                // command; the caller picks the id and applies the minimum TTL
	OpLeaseRevoke               // command
	OpLeaseRenew                // command; LeaseKeepAlive, with TTL 0 for an unknown lease
	OpLeaseExpire               // command; see Expire
	// OpLeaseInfo is a query with the messages of LeaseTimeToLive. The response's TTL is the
	// granted TTL, or -1 for an unknown lease.
	OpLeaseInfo
	OpLeases   // query; LeaseLeases
	OpAlarm    // command, or query if the action is GET
	OpHash     // query
	OpHashKV   // query
	OpSetQuota // command; see SetQuota
	OpSummary  // query without a message; see ReadSummary
	// OpRangeChunk is a query like Range, but its response ends after about 1 MiB. The response's
	// count is the number of pairs in it.
	OpRangeChunk
	OpExactPut // command; see Exact
	OpExactTxn // command; see Exact
	// OpAuth is a command or a query; see AuthCall.
	OpAuth
	OpCredentials // query of the owner; see AskCredentials
	OpPermit      // query; see Permit
	OpRetire      // command; see Retire
	OpMayRenew    // query; answers as OpLeaseRenew would, and renews nothing
	// OpLink is a command of the owner that changes the link to a source.
	OpLink
	OpReplay   // command of the owner; stores changes of the source
	OpLinkInfo // query without a message; answers with the link
	OpMayWrite // query; checks the rights to a command without running it
	OpRecover  // command of the owner; see Recover
)

// Request returns the command or query for op and its message.
func Request(op Op, message []byte) []byte {
	return append(append(make([]byte, 0, 1+len(message)), byte(op)), message...)
}

// Exact converts a command of OpPut or OpTxn into one with an exact check of the quota. The result
// is refused if what one of its puts stores takes the keyspace beyond its quota. The plain command
// counts only the size of the request. That is too little for a put with ignore_value, which stores
// the key's old value again.
func Exact(command []byte) []byte {
	if Op(command[0]) == OpPut {
		return Request(OpExactPut, command[1:])
	}
	return Request(OpExactTxn, command[1:])
}

// Expire returns the command that revokes the lease id, provided that the lease still has the given
// stamp. A stamp is the sequence number of a lease's last grant or renewal, so a lease that was
// renewed meanwhile stays. The response is then ErrLeaseNotFound.
//
// The caller may append a Raft term as field 3 (ownfield.ExpireTerm). The command then takes effect
// only in a log entry of that term.
func Expire(id int64, stamp uint64) []byte {
	command := AppendInt([]byte{byte(OpLeaseExpire)}, ownfield.ExpireLease, id)
	return AppendInt(command, ownfield.ExpireStamp, int64(stamp))
}

// SetQuota returns the command that sets the quota, in bytes. 0 stands for DefaultQuota.
func SetQuota(quota int64) []byte {
	return AppendInt([]byte{byte(OpSetQuota)}, ownfield.SetQuotaBytes, quota)
}

// Recover returns the command with which a keyspace goes on after the loss of its quorum. millis is
// the time of the recovery, in Unix milliseconds.
//
// Clients may have seen later revisions at the lost replicas. So the keyspace raises its revision
// to the argument revision, or by a fixed margin if it has reached that already, and compacts
// there. A keyspace that follows a source keeps its revisions. All logins end.
func Recover(revision, millis int64) []byte {
	command := AppendInt([]byte{byte(OpRecover)}, ownfield.RecoverRevision, revision)
	return AppendInt(command, ownfield.RecoverTime, millis)
}

// RaiseCorrupt returns the command that raises etcd's alarm CORRUPT for the whole keyspace.
func RaiseCorrupt() []byte {
	const activate, corrupt = 1, 2 // values of etcd's AlarmAction and AlarmType
	command := AppendInt([]byte{byte(OpAlarm)}, etcdfield.AlarmRequestAction, activate)
	return AppendInt(command, etcdfield.AlarmRequestAlarm, corrupt)
}

// Answer is a keyspace's response to a request.
type Answer struct {
	Revision int64  // the keyspace's revision after the request
	Message  []byte // etcd's response without its header
}

// AnswerHead is the length of a response before its message: one byte with a Refusal or 0, and
// eight bytes with the revision in big-endian order.
const AnswerHead = 9

// ReadAnswer decodes a response. The Message refers to b, and is not copied. If the keyspace has
// refused the request, the error is a Refusal, and the Revision is still valid.
func ReadAnswer(b []byte) (Answer, error) {
	if len(b) < AnswerHead {
		return Answer{}, errors.New("the keyspace's response is truncated")
	}
	a := Answer{Revision: int64(binary.BigEndian.Uint64(b[1:])), Message: b[AnswerHead:]}
	if b[0] != 0 {
		return a, Refusal(b[0])
	}
	return a, nil
}

// Summary has the figures of a keyspace. They are equal on all replicas at one index of the log.
type Summary struct {
	Revision  int64
	Compacted int64 // 0 before the first compaction
	Size      int64 // bytes of keys, history, leases, users and roles; the quota bounds it
	SizeInUse int64 // what a compaction at Revision would leave of Size
	Quota     int64
	Keys      int64
	Leases    int64
	Writes    int64 // requests that have raised the revision
	NoSpace   bool  // whether the alarm NOSPACE is raised

	AuthEnabled  bool
	AuthRevision int64 // 0 before the first change of users or roles (etcd reports 1 then)
}

// The fields of an encoded Summary.
const (
	summaryRevision = iota + 1
	summaryCompacted
	summarySize
	summarySizeInUse
	summaryQuota
	summaryKeys
	summaryLeases
	summaryWrites
	summaryNoSpace
	summaryAuthEnabled
	summaryAuthRevision
)

// Append appends s as the message that answers OpSummary.
func (s Summary) Append(b []byte) []byte {
	b = AppendInt(b, summaryRevision, s.Revision)
	b = AppendInt(b, summaryCompacted, s.Compacted)
	b = AppendInt(b, summarySize, s.Size)
	b = AppendInt(b, summarySizeInUse, s.SizeInUse)
	b = AppendInt(b, summaryQuota, s.Quota)
	b = AppendInt(b, summaryKeys, s.Keys)
	b = AppendInt(b, summaryLeases, s.Leases)
	b = AppendInt(b, summaryWrites, s.Writes)
	b = AppendBool(b, summaryNoSpace, s.NoSpace)
	b = AppendBool(b, summaryAuthEnabled, s.AuthEnabled)
	return AppendInt(b, summaryAuthRevision, s.AuthRevision)
}

// ReadSummary decodes the Message that answers OpSummary.
func ReadSummary(message []byte) (Summary, error) {
	var n [summaryAuthRevision + 1]int64
	err := Decode(message, n[:], nil)
	return Summary{
		Revision:     n[summaryRevision],
		Compacted:    n[summaryCompacted],
		Size:         n[summarySize],
		SizeInUse:    n[summarySizeInUse],
		Quota:        n[summaryQuota],
		Keys:         n[summaryKeys],
		Leases:       n[summaryLeases],
		Writes:       n[summaryWrites],
		NoSpace:      n[summaryNoSpace] != 0,
		AuthEnabled:  n[summaryAuthEnabled] != 0,
		AuthRevision: n[summaryAuthRevision],
	}, err
}
