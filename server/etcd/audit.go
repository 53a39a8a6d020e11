package etcd

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"strconv"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/audit"
)

// This file makes the lines of the audit log, which records refusals, logins, changes of users,
// snapshots and, if a keyspace asks for it, writes. A conn is a client's connection, and a call is
// one request or stream on it.
//
// The code picks single fields out of an encoded request, so no value or password can get into a
// line. mvccwire.Decode stores each protobuf field in a slice, at the index of the field's number.
// mvccwire.Fields iterates over the fields. Errors in decoding a request are ignored here. A call
// with such a request fails anyway, and its line has that error.

const (
	// maxAuditedKeys bounds the number of keys in one line, and maxAuditedKeyBytes the length of
	// each. 128 is also the default limit on the operations of a transaction.
	maxAuditedKeys     = 128
	maxAuditedKeyBytes = 256
)

// scrapeAction is the Action in the audit line of a request for /metrics.
const scrapeAction = "GET /metrics"

// auditedWrites names the commands that are logged as writes. Renewals of leases are left out: they
// change no key, and are many.
var auditedWrites = map[mvccwire.Op]string{
	mvccwire.OpPut:         "Put",
	mvccwire.OpDeleteRange: "DeleteRange",
	mvccwire.OpTxn:         "Txn",
	mvccwire.OpCompact:     "Compact",
	mvccwire.OpLeaseGrant:  "LeaseGrant",
	mvccwire.OpLeaseRevoke: "LeaseRevoke",
	mvccwire.OpAlarm:       "Alarm",
}

// caller describes the client of c for an audit line. c.leaf is the client's certificate, or nil.
// The last argument of CallerOf says whether the cluster's own CA has issued it.
func (c *conn) caller() audit.Caller {
	port := "etcd"
	if _, viaHTTP := c.raw.(remoteConn); viaHTTP {
		port = "http"
	}
	return audit.CallerOf(port, c.raw.RemoteAddr().String(), c.leaf, c.credential.kind == ownCertificate)
}

// auditRefusal logs that a connection is rejected or disconnected.
func (c *conn) auditRefusal(why error) {
	if log := c.listener.cfg.Audit; log != nil {
		log.Write(audit.Event{
			Kind:     audit.Refusal,
			Action:   "connect",
			Keyspace: c.rights.Keyspace,
			Caller:   c.caller(),
			Outcome:  audit.Refused,
			Error:    why.Error(),
		})
	}
}

// isRefusal reports whether a gRPC status says that the caller may not do what it has asked for.
func isRefusal(err error) bool {
	return isRefusalOfCaller(err) || errors.Is(err, rpctypes.ErrGRPCAuthFailed)
}

// audit completes e with the caller and the outcome, and logs it.
func (c *call) audit(e audit.Event, err error) {
	log := c.server.cfg.Audit
	if log == nil {
		return
	}

	user := e.User
	if c.caller != nil {
		user = cmp.Or(user, c.caller.User)
	}
	if c.keyspace != nil {
		e.Keyspace = cmp.Or(e.Keyspace, c.keyspace.name)
	}

	// A refused call may have no keyspace. Use the name that it has asked for, or else the keyspace
	// for which the client's certificate is valid.
	e.Keyspace = cmp.Or(e.Keyspace, c.requestedKeyspace, c.conn.rights.Keyspace)
	e.Caller = c.conn.caller()
	err = statusOf(err)
	e.User, e.Error = user, status.Convert(err).Message()
	switch code := status.Code(err); {
	case err == nil:
		e.Outcome = audit.OK
	case isRefusal(err):
		e.Outcome = audit.Refused
	case mayHaveCommitted(err), code == codes.Canceled, code == codes.DeadlineExceeded:
		e.Outcome = audit.Unknown
	default:
		e.Outcome = audit.Failed
	}
	log.Write(e)
}

// auditRefusal logs a call that has ended with err, if err is a refusal.
func (c *call) auditRefusal(action string, err error) {
	if err != nil && c.server.cfg.Audit != nil && isRefusal(statusOf(err)) {
		c.audit(audit.Event{Kind: audit.Refusal, Action: action}, err)
	}
}

// auditEnd logs the end of a call of m, unless its handler has logged it.
func (c *call) auditEnd(m *method, err error) {
	switch {
	// The handler has logged the call.
	case c.audited:
	case m.name == pb.Maintenance_Snapshot_FullMethodName && !isRefusal(err):
		c.audit(audit.Event{Kind: audit.Export, Action: "Snapshot"}, err)
	case err != nil:
		c.auditRefusal(path.Base(m.name), err)
	}
}

// auditLogin logs a login. The line has the user's name only if such a user exists (state.Found).
// An unknown name may be a password that was typed into the wrong field.
func (c *call) auditLogin(action string, k *keyspace, user string, state authState, err error) {
	e := audit.Event{Kind: audit.Login, Action: action, Keyspace: k.name}
	if state.Found {
		e.User = user
	}
	c.audited = true
	c.audit(e, err)
}

// auditUsers logs a change of users or roles.
func (c *call) auditUsers(action string, which mvccwire.AuthCall, request []byte, err error) {
	if c.server.cfg.Audit == nil {
		return
	}
	// fields is indexed by field number. In each of these requests, field 1 is the name of the user
	// or role. Field 2 is a role or a key, and field 3 the end of a key range.
	var fields [4][]byte
	_ = mvccwire.Decode(request, nil, fields[:])
	target := keyText(fields[1])
	switch which {
	case mvccwire.UserGrantRole, mvccwire.UserRevokeRole:
		target += " role " + keyText(fields[2])
	case mvccwire.RoleRevokePermission:
		target += " " + rangeText(fields[2], fields[3])
	case mvccwire.RoleGrantPermission:
		var r pb.AuthRoleGrantPermissionRequest
		_ = decode(request, &r)
		target += fmt.Sprintf(" %v %s", r.Perm.GetPermType(), rangeText(r.Perm.GetKey(), r.Perm.GetRangeEnd()))
	}
	c.audited = true
	c.audit(audit.Event{Kind: audit.Users, Action: action, Target: target}, err)
}

// auditWrite logs a command and its result, if the keyspace has its writes audited. message is the
// client's request, without the field that names the caller.
func (c *call) auditWrite(op mvccwire.Op, message, result []byte, err error) {
	if c.server.cfg.Audit == nil || !c.server.host.View().AuditsWrites(c.keyspace.id) {
		return
	}
	e := audit.Event{Kind: audit.Write, Action: auditedWrites[op]}
	if e.Action == "" {
		return
	}

	answer, err := answerOf(result, err)
	// The lease ids and the revision that are needed below have field number 1 or 2.
	var numbers [3]int64
	_ = mvccwire.Decode(message, numbers[:], nil)
	switch op {
	case mvccwire.OpPut:
		e.Keys = appendKey(nil, "put", message)
	case mvccwire.OpDeleteRange:
		e.Keys = appendKey(nil, "delete", message)
	case mvccwire.OpTxn:
		e.Keys = appendTxnKeys(nil, message, answer.Message, err == nil)
	case mvccwire.OpLeaseGrant:
		e.Target = fmt.Sprintf("lease %x", numbers[etcdfield.LeaseGrantRequestID])
	case mvccwire.OpLeaseRevoke:
		e.Target = fmt.Sprintf("lease %x", numbers[etcdfield.LeaseRevokeRequestID])
	case mvccwire.OpCompact:
		e.Target = fmt.Sprint("revision ", numbers[etcdfield.CompactionRequestRevision])
	}

	if len(e.Keys) > maxAuditedKeys {
		e.Keys = e.Keys[:maxAuditedKeys]
		e.Target = "more keys than these"
	}
	e.Revision = answer.Revision
	c.audit(e, err)
}

// appendTxnKeys appends the keys that a transaction has written. Its response says which branch ran
// at each depth. If the transaction was not answered, the keys are those of both branches. The
// recursion is bounded, because mvcc.Check has limited the depth.
func appendTxnKeys(keys []audit.Key, txn, response []byte, answered bool) []audit.Key {
	var numbers [etcdfield.TxnResponseSucceeded + 1]int64
	_ = mvccwire.Decode(response, numbers[:], nil) // cannot fail: the keyspace has encoded it
	succeeded := numbers[etcdfield.TxnResponseSucceeded] != 0
	results := mvccwire.Fields{Rest: response}
	for op := (mvccwire.Fields{Rest: txn}); len(keys) <= maxAuditedKeys && op.Next(); {
		inSuccess := op.Number == etcdfield.TxnRequestSuccess
		inBranch := inSuccess || op.Number == etcdfield.TxnRequestFailure
		skipped := answered && inSuccess != succeeded
		// Skip the comparisons, and the operations of the branch that did not run.
		if op.Bytes == nil || !inBranch || skipped {
			continue
		}

		result := nextTxnResult(&results)
		switch field, request := operationOf(op.Bytes); field {
		case etcdfield.RequestOpRequestPut:
			keys = appendKey(keys, "put", request)
		case etcdfield.RequestOpRequestDeleteRange:
			keys = appendKey(keys, "delete", request)
		case etcdfield.RequestOpRequestTxn:
			keys = appendTxnKeys(keys, request, result, answered)
		}
	}
	return keys
}

// nextTxnResult advances over the fields of a TxnResponse, and returns the response to the next
// operation that ran, or nil. A TxnResponse has one for each such operation, in order.
func nextTxnResult(fields *mvccwire.Fields) []byte {
	for fields.Next() {
		if fields.Number == etcdfield.TxnResponseResponses {
			_, result := operationOf(fields.Bytes)
			return result
		}
	}
	return nil
}

// operationOf returns the number and content of the field that is set in an encoded RequestOp or
// ResponseOp. If several are set, it returns the last, which is also the one that the keyspace
// carries out.
func operationOf(op []byte) (field int, message []byte) {
	for f := (mvccwire.Fields{Rest: op}); f.Next(); {
		if f.Bytes != nil && f.Number <= etcdfield.RequestOpRequestTxn {
			field, message = f.Number, f.Bytes
		}
	}
	return field, message
}

// appendKey appends the key of a PutRequest or the range of a DeleteRangeRequest. Both have their
// key in the same field.
func appendKey(keys []audit.Key, op string, request []byte) []audit.Key {
	var fields [etcdfield.DeleteRangeRequestRangeEnd + 1][]byte
	_ = mvccwire.Decode(request, nil, fields[:])
	key := audit.Key{Op: op, Key: keyText(fields[etcdfield.PutRequestKey])}
	if op == "delete" { // in a put, this field number holds the value, which must not be logged
		key.End = keyText(fields[etcdfield.DeleteRangeRequestRangeEnd])
	}
	return append(keys, key)
}

// keyText returns a key with Go's escapes for what cannot be printed.
func keyText(key []byte) string {
	quoted := strconv.Quote(string(key[:min(len(key), maxAuditedKeyBytes)]))
	text := quoted[1 : len(quoted)-1]
	if len(key) > maxAuditedKeyBytes {
		text += "..."
	}
	return text
}

// rangeText returns "KEY to END", or only "KEY" if end is empty.
func rangeText(key, end []byte) string {
	return strings.TrimSuffix(keyText(key)+" to "+keyText(end), " to ")
}
