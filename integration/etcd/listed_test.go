package etcd

import (
	"fmt"
	"net/http"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// This file has what the comparisons do about the listed differences between etcd's releases.
// TestWhereReleasesDiffer has every server's answer for each of them. A rule here concerns one
// release and one kind of request, which the runs beside another release compare in full.

// allOps returns the operations of q in the order of its text, from both branches and all depths.
func allOps(q *pb.TxnRequest) (ops []*pb.RequestOp) {
	for _, op := range slices.Concat(q.GetSuccess(), q.GetFailure()) {
		ops = append(ops, op)
		ops = append(ops, allOps(op.GetRequestTxn())...)
	}
	return ops
}

// losesLeasesAt37 reports whether request has a read that etcd 3.7 answers without the leases.
func losesLeasesAt37(request any) bool {
	switch q := request.(type) {
	case *pb.RangeRequest:
		return q.GetKeysOnly() && q.SortTarget != pb.RangeRequest_VALUE
	case *pb.TxnRequest:
		return slices.ContainsFunc(allOps(q), func(op *pb.RequestOp) bool {
			return losesLeasesAt37(op.GetRequestRange())
		})
	}
	return false
}

// dropLeasesAs37 removes those leases from a keyspace's answer that etcd 3.7 leaves out.
func dropLeasesAs37(request any, answer proto.Message) {
	if !losesLeasesAt37(request) {
		return
	}
	switch a := answer.(type) {
	case *pb.RangeResponse:
		for _, kv := range a.GetKvs() {
			kv.Lease = 0
		}
	case *pb.RangeStreamResponse:
		dropLeasesAs37(request, a.RangeResponse)
	case *pb.TxnResponse:
		ops := request.(*pb.TxnRequest).Failure
		if a.GetSucceeded() {
			ops = request.(*pb.TxnRequest).Success
		}
		for i, op := range ops[:min(len(ops), len(a.GetResponses()))] {
			dropLeasesAs37(op.GetRequestRange(), a.Responses[i].GetResponseRange())
			dropLeasesAs37(op.GetRequestTxn(), a.Responses[i].GetResponseTxn())
		}
	}
}

// hasOtherRightsAt35 reports whether etcd 3.5 asks for other rights for request than later releases
// do, or refuses it with another error. Beside 3.5, only root sends such a request.
func hasOtherRightsAt35(request proto.Message) bool {
	switch q := request.(type) {
	case *pb.CompactionRequest, *pb.HashKVRequest:
		return true
	case *pb.LeaseGrantRequest, *pb.LeaseRevokeRequest, *pb.LeaseKeepAliveRequest, *pb.LeaseLeasesRequest:
		return true
	case *pb.LeaseTimeToLiveRequest:
		return !q.Keys
	case *pb.TxnRequest:
		return slices.ContainsFunc(allOps(q), func(op *pb.RequestOp) bool {
			put := op.GetRequestPut()
			return op.GetRequestTxn() != nil || put.GetLease() != 0 || put.GetPrevKv()
		})
	}
	return false
}

// namesNoKey reports whether request is a transaction that needs no right. Every etcd answers that
// without a login, and a keyspace does not.
func namesNoKey(request proto.Message) bool {
	q, isTxn := request.(*pb.TxnRequest)
	return isTxn && len(q.Compare) == 0 && !slices.ContainsFunc(allOps(q), func(op *pb.RequestOp) bool {
		return op.GetRequestTxn() == nil || len(op.GetRequestTxn().Compare) > 0
	})
}

// senderOf returns the user who sends request in place of the caller.
func (p *pair) senderOf(request proto.Message) string {
	_, isAuthStatus := request.(*pb.AuthStatusRequest) // only root may ask for that before 3.7
	switch {
	case p.release <= etcd36 && isAuthStatus,
		p.release == etcd35 && hasOtherRightsAt35(request),
		p.caller == nobody && namesNoKey(request):
		return rootUser
	}
	return p.caller
}

// differsAtRelease reports whether r's release of etcd may treat q otherwise than 3.7 does.
func (r *requests) differsAtRelease(q *pb.TxnRequest) bool {
	ops := allOps(q)
	has := func(kind func(*pb.RequestOp) bool) bool { return slices.ContainsFunc(ops, kind) }
	isPut := func(op *pb.RequestOp) bool { return op.GetRequestPut() != nil }
	writes := func(op *pb.RequestOp) bool { return isPut(op) || op.GetRequestDeleteRange() != nil }
	badRead := func(op *pb.RequestOp) bool {
		revision := op.GetRequestRange().GetRevision()
		return revision != 0 && (revision < r.compacted || revision > r.revision)
	}
	needsKeyAndLease := func(op *pb.RequestOp) bool {
		return op.GetRequestPut().GetIgnoreValue() && op.GetRequestPut().GetLease() != 0
	}

	switch {
	case r.release <= etcd36 && has(needsKeyAndLease):
		return true // if both are missing, it names the key, and 3.7 the lease
	case r.release <= etcd36 && has(badRead) && has(writes):
		return true // it refuses this only at the member that was asked, and the others write
	case r.release <= etcd35 && r.noSpace && has(isPut):
		// It overlooks the puts of nested transactions.
		return !slices.ContainsFunc(slices.Concat(q.Success, q.Failure), isPut)
	}
	return false
}

// sortOption returns one of n orders or targets. Beside releases that refuse it, it rarely returns
// one that does not exist. Etcd 3.5 ignores such an order, and exits at such a target.
func (r *requests) sortOption(n int32) int32 {
	if r.release == etcd35 {
		return r.Int32N(n)
	}
	return r.enum(n)
}

// watchStart returns the start revision of a watch. It is negative only beside etcd 3.5, and only
// after a compaction. Before that, 3.5 begins such a watch at a moment of its own choosing.
func (r *requests) watchStart() int64 {
	start := rarely(r, 2, r.someRevision())
	if r.release == etcd35 && r.compacted > 0 {
		return start
	}
	return max(start, 0)
}

// callersWatch returns a watch for the caller's own stream. For a watch from a key onwards, etcd
// 3.5 checks only the right to that key, so beside 3.5 only root asks for one.
func (g *randomRun) callersWatch() *pb.WatchCreateRequest {
	q := g.random.watch()
	if g.release == etcd35 && g.caller != rootUser && string(q.RangeEnd) == "\x00" {
		return g.callersWatch()
	}
	return q
}

// roleToGet returns a role to ask for. Etcd 3.5 lists other permissions for the role root.
func (g *randomRun) roleToGet() string {
	role := g.someRole()
	if g.release == etcd35 && role == rootUser {
		return g.roleToGet()
	}
	return role
}

// addChallengeOf36 adds the header to an answer of etcd 3.5 that later releases send with the
// status 401.
func addChallengeOf36(a httpResponse) {
	if body, ok := a.Body.(map[string]any); ok && a.Status == http.StatusUnauthorized {
		a.Header.Set("WWW-Authenticate", fmt.Sprint(body["message"]))
	}
}
