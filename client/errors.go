package client

import (
	"context"
	"errors"
	"fmt"

	"github.com/quic-go/quic-go"

	"flotilla/client/protocol"
	"flotilla/internal/format/kvwire"
	"flotilla/raft/wire"
)

// Use errors.Is to test an *Error for these errors.
var (
	// ErrNotFound means that the key or keyspace does not exist.
	ErrNotFound = wire.NewVerdict("key not found")
	// ErrPrecondition means that the key does not have the expected revision. Nothing was written.
	ErrPrecondition = wire.NewVerdict("precondition failed")
	// ErrUnavailable means that the cluster did not answer in time. Nothing was written.
	ErrUnavailable = wire.NewVerdict("unavailable")
	// ErrOutcomeUnknown means that the write may or may not have happened, and may still happen. It
	// happens at most once.
	ErrOutcomeUnknown = wire.NewVerdict("outcome unknown")
	// ErrAuth means that the client or the node has refused the other's certificate, or that the
	// role in the client's certificate forbids the request.
	ErrAuth = wire.NewVerdict("authentication failed")
	// ErrUsage means that the request is invalid or exceeds a documented limit.
	ErrUsage = wire.NewVerdict("bad request")
	// ErrBadFile means that the file of an import is damaged, or is no snapshot of etcd.
	ErrBadFile = wire.NewVerdict("bad file")
	// ErrOldNode means that a node runs, but is of a release to which this client cannot talk.
	ErrOldNode = errors.New("the node runs a flotilla older than " + protocol.OldestRelease)
	// ErrClosed means that the client has been closed.
	ErrClosed = errors.New("client closed")
)

// sentinels has those of the errors above that stand for a whole class of problems.
var sentinels = map[protocol.Class]error{
	protocol.ClassUnavailable: ErrUnavailable, protocol.ClassOutcomeUnknown: ErrOutcomeUnknown,
	protocol.ClassAuth: ErrAuth, protocol.ClassUsage: ErrUsage,
}

// Error describes a failed operation. Every error of a Client's methods is an *Error.
type Error struct {
	// Problem describes the failure for a user. Its Code names the specific error, and its Class
	// the broad kind. It also has a Message, and a Hint at what to do.
	protocol.Problem
	// Op is the name of the operation, and Key is its key, if it has one.
	Op  string
	Key string
	// Revision is the key's present revision if a precondition has failed.
	Revision kvwire.Revision
	// Err is the cause, which is the error of the last try. It may be nil.
	Err error
}

// Error returns the operation, its key and the message.
func (e *Error) Error() string {
	if e.Key == "" {
		return fmt.Sprintf("%s: %s", e.Op, e.Message)
	}
	return fmt.Sprintf("%s %q: %s", e.Op, e.Key, e.Message)
}

// Unwrap returns the cause. The cause may contain a verdict, which is an error that states the
// outcome of a request, such as ErrNotFound. In two cases that verdict is not true of this call,
// and Unwrap hides it from errors.Is:
//   - The cause is the error of another call.
//   - The outcome is unknown. The cause then describes only the last try, and an earlier try may
//     have taken effect.
func (e *Error) Unwrap() error {
	if e.Ambiguous() || ofOtherCall(e.Err) {
		return wire.WithoutVerdicts(e.Err)
	}
	return e.Err
}

// ofOtherCall reports whether cause holds the *Error of another call. That happens when a context
// is cancelled with such an error, as errgroup does.
func ofOtherCall(cause error) bool { return errors.As(cause, new(*Error)) }

// Is matches the sentinels of this package.
func (e *Error) Is(target error) bool {
	switch target {
	case ErrNotFound:
		return e.Code == codeNotFound
	case ErrPrecondition:
		return e.Code == codeConflict
	case ErrBadFile:
		return e.Code == codeBadFile
	case ErrClosed:
		return e.Code == codeClosed
	}
	return sentinels[e.Class] == target
}

// ExitCode returns the exit code of a command that ends with e.
func (e *Error) ExitCode() int { return e.Class.ExitCode() }

// Retryable reports whether the same call may succeed later. If Ambiguous is true as well,
// repeating a write may make it happen twice.
func (e *Error) Retryable() bool {
	return e.Class == protocol.ClassUnavailable ||
		e.Class == protocol.ClassOutcomeUnknown ||
		e.Class == protocol.ClassFenced
}

// Ambiguous reports whether the write may have happened.
func (e *Error) Ambiguous() bool { return e.Class == protocol.ClassOutcomeUnknown }

// These are the values of Error.Code for failures that have no wire.Code.
const (
	codeNotFound     = "not_found"
	codeConflict     = "conflict"
	codeBadFile      = "bad_file"
	codeClosed       = "closed"
	codeTLS          = "tls"
	codeCanceled     = "canceled"
	codeTimeout      = "timeout"
	codeOtherCluster = "other_cluster"
	codeOldNode      = "old_node"
	codeOverloaded   = "overloaded"
)

// noEffectError returns the error for an operation that has failed without any effect. err is the
// error of its last try, and determines the code and the hint.
func noEffectError(op string, key []byte, err error) *Error {
	e := &Error{
		Op:      op,
		Key:     string(key),
		Err:     err,
		Class:   protocol.ClassUnavailable,
		Message: err.Error(),
	}
	var w *wire.Error
	switch {
	case ofOtherCall(err):
		e.Code = codeCanceled
	case isAuth(err):
		e.Code = codeTLS
		e.Class = protocol.ClassAuth
		e.Hint = "check the certificates: flotilla cert inspect FILE"
		if t, _ := errors.AsType[*quic.TransportError](err); t.Remote {
			e.Hint = "the node refused this client's certificate; " + e.Hint
		}
	case errors.Is(err, ErrClosed):
		e.Code = codeClosed
	case errors.Is(err, context.Canceled):
		e.Code = codeCanceled
	case errors.Is(err, ErrOtherCluster):
		e.Code = codeOtherCluster
		e.Hint = "give only endpoints of one cluster; after a restore, stop every node of the old cluster; " +
			"if several nodes were each restored alone, keep one, and start the others with --join and --start-empty ID:LABEL"
	case errors.Is(err, ErrOldNode):
		e.Code = codeOldNode
		e.Hint = "use the command of the node's own release, or upgrade the cluster: flotilla explain docs/upgrading.md"
		// After a timeout, other nodes may merely have been slow, so another call may succeed.
		if !errors.Is(err, context.DeadlineExceeded) {
			e.Class = protocol.ClassPrecondition
		}
	case errors.As(err, &w):
		e.Problem = protocol.ProblemOf(w)
		// The node does not know the outcome, but the caller need not care. noEffectError gets such
		// an error only for a read, or for the opening of a session that will not be used.
		if w.Ambiguous() {
			e.Class = protocol.ClassUnavailable
		}
		if w.Code != wire.CodeForbidden {
			e.Message = err.Error()
		}
	case isOverloaded(err):
		e.Code = codeOverloaded
		e.Hint = "share one client per process, or use other nodes; serials are shown by: flotilla cert inspect FILE"
	default:
		e.Code = codeTimeout
		e.Hint = "check endpoints and cluster: flotilla status"
	}
	return e
}

// unreadOutput makes the error of an export that its node has ended, because the output has paused.
func unreadOutput(op string, err error) *Error {
	e := noEffectError(op, nil, err)
	e.Hint = "the node timed out because the output was not being read: write to a file, and pass that on"
	return e
}

// uncertainWrite makes the error of a write that may have happened.
func uncertainWrite(op string, key []byte, err error) *Error {
	p := protocol.ProblemOf(&wire.Error{Code: wire.CodeUnknownOutcome})
	p.Message = "the write may have happened: " + err.Error()
	return &Error{Op: op, Key: string(key), Err: err, Problem: p}
}

// uncertainChange makes the error of a change to the cluster that may have been made.
func uncertainChange(op string, err error) *Error {
	e := uncertainWrite(op, nil, err)
	e.Message = "the change may have been made, or may still be made: " + err.Error()
	e.Hint = "once the cluster has a leader, see whether it was: flotilla status"
	return e
}

// plainUsage replaces the message of a usage error by the explanation that the node has sent, and
// drops the hint. The usual hint is about the paths and parameters of HTTP requests, and would not
// fit. It changes err in place, and returns it.
func plainUsage(err error) error {
	if e, refused := errors.AsType[*Error](err); refused && e.Class == protocol.ClassUsage {
		if w, ok := errors.AsType[*wire.Error](e.Err); ok && w.Detail != "" {
			e.Message, e.Hint = w.Detail, ""
		}
	}
	return err
}

// refused returns the error for a write that the state machine has applied with the outcome o,
// which is not OK. present is the key's revision, and require is the request's precondition.
func refused(
	op string,
	key []byte,
	o kvwire.Outcome,
	present kvwire.Revision,
	require kvwire.Precondition,
) *Error {
	e := &Error{
		Op:       op,
		Key:      string(key),
		Revision: present,
		Class:    protocol.ClassPrecondition,
	}
	switch o {
	case kvwire.Conflict:
		e.Code, e.Message = codeConflict, fmt.Sprintf("the key's revision is %d", present)
		if present == 0 {
			e.Message = "the key does not exist"
		}
		switch expected, ok := require.Revision(); {
		case ok && expected == 0:
			e.Message += ", it was expected not to exist"
		case ok:
			e.Message += fmt.Sprintf(", revision %d was expected", expected)
		}
		e.Hint = "read the key again, then retry"
	case kvwire.NotFound:
		e.Code, e.Message = codeNotFound, "no such key"
	case kvwire.Invalid:
		e.Problem = protocol.ProblemOf(&wire.Error{Code: wire.CodeTooLarge})
		e.Message = "refused by the state machine: key or value over a limit"
	default:
		e.Problem = protocol.ProblemOf(&wire.Error{
			Code:   wire.CodeInternal,
			Detail: fmt.Sprintf("unexpected outcome %d", o),
		})
	}
	return e
}

// isAuth reports whether err says that either side has refused the other's certificate.
func isAuth(err error) bool {
	var t *quic.TransportError
	return errors.As(err, &t) && t.ErrorCode.IsCryptoError()
}

// asForbidden turns err into a wire.Error with CodeForbidden, if it says that a node has closed the
// connection because of the role in the client's certificate. It returns any other error as it is.
func asForbidden(err error) error {
	app, ok := errors.AsType[*quic.ApplicationError](err)
	if ok && app.ErrorCode == quic.ApplicationErrorCode(protocol.CloseForbidden) {
		return &wire.Error{Code: wire.CodeForbidden, Detail: app.ErrorMessage}
	}
	return err
}

// isOverloaded reports whether a node closed the connection because it is overloaded.
func isOverloaded(err error) bool { return isClosedWith(err, protocol.CloseOverload) }

// isClosedWith reports whether err says that a connection was closed with code.
func isClosedWith(err error, code protocol.CloseCode) bool {
	closed, ok := errors.AsType[*quic.ApplicationError](err)
	return ok && closed.ErrorCode == quic.ApplicationErrorCode(code)
}

// isLastingRefusal reports whether a connection has failed in a way that waiting does not mend.
func isLastingRefusal(err error) bool { return isAuth(err) || errors.Is(err, ErrOldNode) }
