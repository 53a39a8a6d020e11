package etcd

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/budget"
)

// etcdPrefix begins the texts of etcd's own errors.
const etcdPrefix = "etcdserver: "

// statusOf converts err to the gRPC status that is sent to the client. Where etcd has such an
// error, the code and the text are etcd's. It knows three kinds of error: a keyspace's refusal of a
// request (mvccwire.Refusal), an error of the Raft host (*flotilla.Error), and a refusal by the
// node's memory budget (*budget.Error).
func statusOf(err error) error {
	if err == nil {
		return nil
	}
	// This also finds the refusal of a seal, which is the cause of an error of the host.
	if refusal, ok := errors.AsType[mvccwire.Refusal](err); ok {
		return status.Error(codes.Code(refusal.Code()), refusal.Error())
	}
	if e, ok := errors.AsType[*flotilla.Error](err); ok {
		return statusOfHost(e)
	}

	if refusal, ok := errors.AsType[*budget.Error](err); ok {
		// A refusal of memory is final if the call needs more than the budget can ever give.
		// Otherwise the memory is only in use at the moment, and the client may try again.
		if !refusal.Final() {
			return overloadStatus(refusal)
		}
		return memoryError{status.Convert(exhausted(refusal.Error()))}
	}
	if _, ok := status.FromError(err); ok {
		return err
	}
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return status.FromContextError(err).Err()
	}
	return status.Error(codes.Internal, "flotilla: "+err.Error())
}

// readError returns the error for a failed read. If the read was refused for lack of memory, it
// returns that refusal instead of the error that wraps it. This is safe only for a read: for a
// write, the wrapping error may say that the write could still have been applied.
func readError(err error) error {
	if refusal, ok := errors.AsType[*budget.Error](err); ok {
		return refusal
	}
	// The read was forwarded to a node that has a replica, and needs more memory than that node can
	// ever give. Such a refusal arrives as CodeTooLarge, with its text in Detail.
	if e, ok := errors.AsType[*flotilla.Error](err); ok && e.Code == flotilla.CodeTooLarge && e.Detail != "" {
		return exhausted(e.Detail)
	}
	return err
}

func exhausted(why string) error { return status.Error(codes.ResourceExhausted, "flotilla: "+why) }

// memoryError refuses a call that needs more memory than this node's budget can ever give it.
type memoryError struct{ status *status.Status }

func (e memoryError) Error() string { return e.status.String() }
func (e memoryError) Unwrap() error { return e.status.Err() }

// GRPCStatus makes the error a gRPC status.
func (e memoryError) GRPCStatus() *status.Status { return e.status }

// statusOfHost is like statusOf, for an error of the Raft host.
func statusOfHost(e *flotilla.Error) error {
	code := codes.Internal
	switch e.Code {
	case flotilla.CodeUnknownOutcome, flotilla.CodeTimeout:
		return rpctypes.ErrGRPCTimeout
	case flotilla.CodeNoLeader, flotilla.CodeNotLeader, flotilla.CodeUnreachable, flotilla.CodeStaleEpoch,
		flotilla.CodeNotApplied:
		return rpctypes.ErrGRPCNoLeader
	case flotilla.CodeStopped:
		return rpctypes.ErrGRPCStopped
	case flotilla.CodeOverloaded:
		return rpctypes.ErrGRPCRequestTooManyRequests
	case flotilla.CodeTooLarge:
		return rpctypes.ErrGRPCRequestTooLarge
	case flotilla.CodeUnknownGroup:
		return status.Error(codes.NotFound, "flotilla: the keyspace was deleted")
	case flotilla.CodeStorage, flotilla.CodeQuarantined:
		// Leave out the error's text, because it names files that a tenant must not see.
		return rpctypes.ErrGRPCUnhealthy
	case flotilla.CodeBadRequest:
		code = codes.InvalidArgument
	case flotilla.CodeConflict: // such as an operation above the cluster's upgrade level
		code = codes.FailedPrecondition
	}
	return status.Error(code, "flotilla: "+e.Error())
}

// errReplaced ends the calls of a keyspace that a restore has replaced. Its code makes clients open
// their streams again. They then reach the restored keyspace, and find that the revisions which
// they had seen are compacted.
var errReplaced = status.Error(codes.Unavailable, "flotilla: the keyspace has just been restored: try again")

func noSuchKeyspace(name string) error {
	return status.Errorf(
		codes.NotFound,
		"flotilla: there is no keyspace %.64q: see `flotilla keyspace list` and `flotilla keyspace create`",
		name,
	)
}

// unimplemented returns a handler that always fails with this advice.
func unimplemented(advice string) func(*call, []byte) (encoded, error) {
	return func(*call, []byte) (encoded, error) {
		return nil, status.Error(codes.Unimplemented, "flotilla: "+advice)
	}
}
