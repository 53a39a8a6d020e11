package mvcc

import (
	"fmt"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
)

// Traits are the properties of a request that decide how it may be served.
//
// A request to a keyspace is one byte for the operation (op), followed by a message in protobuf's
// encoding. For most ops the message is etcd's own request. A request is either a command, which
// goes through the Raft log, or a query, which only reads. This file tells the two apart, and
// parses and validates the simple messages.
type Traits struct {
	ReadOnly     bool // it is a query
	Serializable bool // any replica may answer from what it has applied
}

// Check returns the traits of a request. It returns an error, the same mvccwire.Refusal as etcd's,
// if the request is one that etcd refuses without looking at the state. Calling it before proposing
// keeps such requests out of the log. maxTxnOps limits the operations of a transaction. The machine
// makes the same checks again, with the much higher limit MaxTxnOps.
func Check(request []byte, maxTxnOps int) (Traits, error) {
	op, message := split(request)
	switch op {
	case mvccwire.OpRange, mvccwire.OpRangeChunk:
		r, err := parseRange(message)
		return Traits{ReadOnly: true, Serializable: r.serializable}, err
	case mvccwire.OpPut:
		_, err := parsePut(message)
		return Traits{}, err
	case mvccwire.OpDeleteRange:
		_, err := parseDelete(message)
		return Traits{}, err
	case mvccwire.OpTxn:
		t, err := parseTxn(message, min(maxTxnOps, MaxTxnOps))
		return t.traits, err
	case mvccwire.OpAuth:
		r, err := parseAuth(message)
		return Traits{ReadOnly: r.isQuery()}, err
	}

	if !isCommand(op) && !isQuery(op) {
		return Traits{}, mvccwire.ErrMalformed
	}
	// The other ops are checked only for being well formed. OpAlarm is a query if it asks for the
	// alarms, and otherwise a command.
	n, err := parseNumbers(message)
	return Traits{
		ReadOnly: !isCommand(op) || (op == mvccwire.OpAlarm && n[etcdfield.AlarmRequestAction] == alarmGet),
	}, err
}

// Vet returns an error unless command is a well-formed command, so that nothing else gets into the
// log. It is meant to be set in the keyspaces' flotilla.Kind.
func Vet(command []byte) error {
	op, message := split(command)
	if !isCommand(op) {
		return fmt.Errorf("%w: op %d is no command of a keyspace", mvccwire.ErrMalformed, op)
	}
	if op == mvccwire.OpAuth {
		if r, err := parseAuth(message); err != nil || r.isQuery() {
			return fmt.Errorf("%w: it is no change of users or roles, or has a password that is not hashed",
				mvccwire.ErrMalformed)
		}
	}
	// Without arrays to store fields in, Decode checks only that the message is well formed.
	return mvccwire.Decode(message, nil, nil)
}

// split returns a request's op and message. OpExactPut and OpExactTxn are variants of OpPut and
// OpTxn with a stricter check of the quota (see mvccwire.Exact). For those, split returns the
// plain op.
func split(request []byte) (mvccwire.Op, []byte) {
	if len(request) == 0 {
		return 0, nil
	}
	op := mvccwire.Op(request[0])
	switch op {
	case mvccwire.OpExactPut:
		op = mvccwire.OpPut
	case mvccwire.OpExactTxn:
		op = mvccwire.OpTxn
	}
	return op, request[1:]
}

// isExact reports whether a command, which must not be empty, has the op OpExactPut or OpExactTxn.
func isExact(command []byte) bool {
	op := mvccwire.Op(command[0])
	return op == mvccwire.OpExactPut || op == mvccwire.OpExactTxn
}

// isCommand reports whether op may be proposed to the log. Some ops, such as OpTxn, can be both a
// command and a query.
func isCommand(op mvccwire.Op) bool {
	switch op {
	case mvccwire.OpPut, mvccwire.OpDeleteRange, mvccwire.OpTxn, mvccwire.OpCompact,
		mvccwire.OpLeaseGrant, mvccwire.OpLeaseRevoke, mvccwire.OpLeaseRenew, mvccwire.OpLeaseExpire,
		mvccwire.OpAlarm, mvccwire.OpSetQuota, mvccwire.OpAuth,
		mvccwire.OpRetire, mvccwire.OpLink, mvccwire.OpReplay, mvccwire.OpRecover:
		return true
	}
	return false
}

// isQuery reports whether op may be asked as a query. OpTxn, OpAlarm and OpAuth can also be
// commands, depending on their message.
func isQuery(op mvccwire.Op) bool {
	switch op {
	case mvccwire.OpRange, mvccwire.OpRangeChunk, mvccwire.OpTxn,
		mvccwire.OpLeaseInfo, mvccwire.OpLeases, mvccwire.OpMayRenew,
		mvccwire.OpAlarm, mvccwire.OpHash, mvccwire.OpHashKV, mvccwire.OpSummary,
		mvccwire.OpAuth, mvccwire.OpCredentials, mvccwire.OpPermit,
		mvccwire.OpLinkInfo, mvccwire.OpMayWrite:
		return true
	}
	return false
}

// numberFields has the fields of a request that consists of up to three numbers, such as a
// LeaseGrantRequest or an AlarmRequest. The index is the field's number.
type numberFields [4]int64

func parseNumbers(message []byte) (n numberFields, err error) {
	err = mvccwire.Decode(message, n[:], nil)
	return n, err
}

// These are the values of etcd's RangeRequest.SortOrder.
const (
	orderNone = iota
	orderAscend
	orderDescend
)

// These are the values of etcd's RangeRequest.SortTarget.
const (
	byKey = iota
	byVersion
	byCreate
	byMod
	byValue
)

// rangeRequest is etcd's RangeRequest, decoded. The embedded span is the range of keys to read.
type rangeRequest struct {
	span
	limit, revision                      int64
	minMod, maxMod, minCreate, maxCreate int64
	order, target                        uint32
	serializable, keysOnly, countOnly    bool
}

// parseRange decodes and validates etcd's RangeRequest. As in the other parse functions, Decode
// stores the integer fields in the array n and the byte fields in the array b, each at the index of
// its field number. So each array's length is the highest field number that is needed, plus one.
func parseRange(message []byte) (rangeRequest, error) {
	var n [etcdfield.RangeRequestMaxCreateRevision + 1]int64
	var b [etcdfield.RangeRequestRangeEnd + 1][]byte
	err := mvccwire.Decode(message, n[:], b[:])
	r := rangeRequest{
		span:         span{b[etcdfield.RangeRequestKey], b[etcdfield.RangeRequestRangeEnd]},
		limit:        n[etcdfield.RangeRequestLimit],
		revision:     n[etcdfield.RangeRequestRevision],
		order:        uint32(n[etcdfield.RangeRequestSortOrder]),
		target:       uint32(n[etcdfield.RangeRequestSortTarget]),
		serializable: n[etcdfield.RangeRequestSerializable] != 0,
		keysOnly:     n[etcdfield.RangeRequestKeysOnly] != 0,
		countOnly:    n[etcdfield.RangeRequestCountOnly] != 0,
		minMod:       n[etcdfield.RangeRequestMinModRevision],
		maxMod:       n[etcdfield.RangeRequestMaxModRevision],
		minCreate:    n[etcdfield.RangeRequestMinCreateRevision],
		maxCreate:    n[etcdfield.RangeRequestMaxCreateRevision],
	}
	switch {
	case err != nil:
	case len(r.key) == 0:
		err = mvccwire.ErrEmptyKey
	case r.order > orderDescend || r.target > byValue:
		err = mvccwire.ErrInvalidSortOption
	}
	return r, err
}

type putRequest struct {
	key, value                         []byte
	lease                              int64
	withPrev, ignoreValue, ignoreLease bool
}

func parsePut(message []byte) (putRequest, error) {
	var n [etcdfield.PutRequestIgnoreLease + 1]int64
	var b [etcdfield.PutRequestValue + 1][]byte
	err := mvccwire.Decode(message, n[:], b[:])
	p := putRequest{
		key:         b[etcdfield.PutRequestKey],
		value:       b[etcdfield.PutRequestValue],
		lease:       n[etcdfield.PutRequestLease],
		withPrev:    n[etcdfield.PutRequestPrevKv] != 0,
		ignoreValue: n[etcdfield.PutRequestIgnoreValue] != 0,
		ignoreLease: n[etcdfield.PutRequestIgnoreLease] != 0,
	}
	switch {
	case err != nil:
	case len(p.key) == 0:
		err = mvccwire.ErrEmptyKey
	case p.ignoreValue && len(p.value) > 0:
		err = mvccwire.ErrValueProvided
	case p.ignoreLease && p.lease != 0:
		err = mvccwire.ErrLeaseProvided
	}
	return p, err
}

// cost returns the bytes that the put counts towards the quota.
func (p *putRequest) cost() int64 { return int64(len(p.key)+len(p.value)) + recordOverhead }

type deleteRequest struct {
	span
	withPrev bool
}

func parseDelete(message []byte) (deleteRequest, error) {
	var n [etcdfield.DeleteRangeRequestPrevKv + 1]int64
	var b [etcdfield.DeleteRangeRequestRangeEnd + 1][]byte
	err := mvccwire.Decode(message, n[:], b[:])
	keys := span{b[etcdfield.DeleteRangeRequestKey], b[etcdfield.DeleteRangeRequestRangeEnd]}
	if err == nil && len(keys.key) == 0 {
		err = mvccwire.ErrEmptyKey
	}
	return deleteRequest{keys, n[etcdfield.DeleteRangeRequestPrevKv] != 0}, err
}
