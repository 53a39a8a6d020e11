package etcd

import (
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/admin/ops"
	"flotilla/internal/format/stage"
)

// An operator suspends a keyspace to stop a runaway client, and must be able to repair its keys
// before that client is let in again. So the calls of "flotilla keyspace undo" pass a suspension.
// A call passes only if all of this holds:
//
//   - It says that it is an undo (ops.UndoHeader). Other programs are thus refused, whatever their
//     certificate, and so is the JSON gateway, which does not read the header.
//   - Its connection has all rights, and it has no token. The header itself gives no right.
//   - The keyspace is live. One that is set aside is suspended too, and stays closed.
//   - Its request is of a kind that an undo sends (method.undoSends).
//
// Each such request for keys or leases is a write or a linearizable read of the present, and is
// never forwarded to a source. So the keyspace itself refuses it while it is sealed, is fenced or
// follows a source, which a node without a replica could not know.

// noteUndo sets c.undoSends if the call of m is that of an undo.
func (c *call) noteUndo(m *method) {
	isAdministrator := c.conn.rights.All() && c.token == ""
	if !isAdministrator || m.undoSends == nil {
		return
	}
	// The reads of a link would pass a fence.
	if metadataValue(c.ctx, ops.UndoHeader) != "" && !c.isLink() {
		c.undoSends = m.undoSends
	}
}

func (c *call) isUndo() bool { return c.undoSends != nil }

// undoDenied is like accessDenied, but lets an undo into a suspended keyspace that is live.
func (s *Server) undoDenied(k *keyspace) error {
	if s.host.View().StageOf(k.id) != stage.Live {
		return s.accessDenied(k)
	}
	return s.deniedDespiteSuspension(k)
}

// checkUndoRequest refuses a request that an undo does not send, if its call has only been let in
// as that of an undo.
func (c *call) checkUndoRequest(request []byte) error {
	if !c.isUndo() || c.keyspace.group == nil {
		return nil
	}
	denied := c.server.accessDenied(c.keyspace)
	if denied == nil || c.undoSends(request) {
		return nil
	}
	return denied
}

// undoSendsRange is the method.undoSends of Range and RangeStream.
func undoSendsRange(request []byte) bool {
	var r pb.RangeRequest
	return decode(request, &r) == nil && readsPresent(&r)
}

func readsPresent(r *pb.RangeRequest) bool { return !r.Serializable && r.Revision == 0 }

// undoSendsTxn accepts a transaction that reads the present, or writes single keys under a guard
// and without a lease.
func undoSendsTxn(request []byte) bool {
	var txn pb.TxnRequest
	if decode(request, &txn) != nil || len(txn.Success) == 0 {
		return false
	}
	isGuarded := len(txn.Compare) > 0
	for i, op := range slices.Concat(txn.Success, txn.Failure) {
		mayWrite, isSent := isGuarded && i < len(txn.Success), false
		switch op := op.Request.(type) {
		case *pb.RequestOp_RequestRange:
			isSent = readsPresent(op.RequestRange)
		case *pb.RequestOp_RequestPut:
			isSent = mayWrite && op.RequestPut.Lease == 0 && !op.RequestPut.IgnoreLease
		case *pb.RequestOp_RequestDeleteRange:
			isSent = mayWrite && len(op.RequestDeleteRange.RangeEnd) == 0
		}
		if !isSent {
			return false
		}
	}
	return true
}

// undoSendsAlarm accepts the request that lists the alarms.
func undoSendsAlarm(request []byte) bool {
	var r pb.AlarmRequest
	return decode(request, &r) == nil && r.Action == pb.AlarmRequest_GET
}

// undoSendsAny is the method.undoSends of a method whose request has no fields.
func undoSendsAny([]byte) bool { return true }
