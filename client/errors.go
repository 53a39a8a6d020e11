package client

import (
	"context"
	"errors"
	"fmt"

	"github.com/quic-go/quic-go"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// These are the sentinels that an *Error can match with errors.Is.
var (
	// ErrNotFound: the key or keyspace does not exist.
	ErrNotFound = wire.NewVerdict("key not found")
	// ErrPrecondition: the key does not have the expected revision; nothing was written.
	ErrPrecondition = wire.NewVerdict("precondition failed")
	// ErrUnavailable: the cluster did not answer in time; nothing was written.
	ErrUnavailable = wire.NewVerdict("unavailable")
	// ErrOutcomeUnknown: the write happened once or not at all, or may yet happen once.
	ErrOutcomeUnknown = wire.NewVerdict("outcome unknown")
	// ErrAuth: certificates were refused, here or there, or the certificate's role forbids the
	// request.
	ErrAuth = wire.NewVerdict("authentication failed")
	// ErrUsage: the request makes no sense or is over a documented limit.
	ErrUsage = wire.NewVerdict("bad request")
	// ErrBadFile: the file of an import is damaged, or is no snapshot of etcd.
	ErrBadFile = wire.NewVerdict("bad file")
	// ErrClosed: the client has been closed.
	ErrClosed = errors.New("client closed")
)

var sentinels = map[protocol.Class]error{
	protocol.ClassUnavailable: ErrUnavailable, protocol.ClassOutcomeUnknown: ErrOutcomeUnknown,
	protocol.ClassAuth: ErrAuth, protocol.ClassUsage: ErrUsage,
}

// Error is how an operation failed. Every error of a Client's methods is an *Error.
type Error struct {
	// Problem is what to show: code, class, message, hint.
	protocol.Problem
	// Op and Key say what was attempted on what.
	Op  string
	Key string
	// Revision is the key's present revision if a precondition has failed.
	Revision protocol.Revision
	// Err is the cause: the last thing that went wrong. It may be nil.
	Err error
}

// Error says what was attempted on what, and the result.
func (e *Error) Error() string {
	if e.Key == "" {
		return fmt.Sprintf("%s: %s", e.Op, e.Message)
	}
	return fmt.Sprintf("%s %q: %s", e.Op, e.Key, e.Message)
}

// Unwrap returns the cause. In two cases it hides those sentinels in the cause that state the
// outcome of a request, such as ErrNotFound, because errors.Is would mislead the caller:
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
	codeOverloaded   = "overloaded"
)

// noEffectError makes the error of an operation that had no effect; err is its last failure.
func noEffectError(op string, key []byte, err error) *Error {
	e := &Error{
		Op:      op,
		Key:     string(key),
		Err:     err,
		Problem: protocol.Problem{Class: protocol.ClassUnavailable, Message: err.Error()},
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
			"if several nodes were each restored alone, keep one, and let the others join it with empty data directories"
	case errors.As(err, &w):
		e.Problem = protocol.ProblemOf(w)
		// The node does not know the outcome, but that is harmless here. The request was a read, or
		// it opened a session that will not be used.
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

// plainUsage replaces the message of a usage error by the node's own words, and drops the hint. The
// usual hint is about paths and parameters, and would not fit. It changes err in place, and
// returns it.
func plainUsage(err error) error {
	if e, refused := errors.AsType[*Error](err); refused && e.Class == protocol.ClassUsage {
		if w, ok := errors.AsType[*wire.Error](e.Err); ok && w.Detail != "" {
			e.Message, e.Hint = w.Detail, ""
		}
	}
	return err
}

// refused makes the error for a command of kv whose outcome o is not OK. present is the key's
// revision, and require is the request's precondition.
func refused(
	op string,
	key []byte,
	o protocol.Outcome,
	present protocol.Revision,
	require protocol.Precondition,
) *Error {
	e := &Error{
		Op:       op,
		Key:      string(key),
		Revision: present,
		Problem:  protocol.Problem{Class: protocol.ClassPrecondition},
	}
	switch o {
	case protocol.OutcomeConflict:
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
	case protocol.OutcomeNotFound:
		e.Code, e.Message = codeNotFound, "no such key"
	case protocol.OutcomeInvalid:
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

// isAuth reports whether err is a refusal of certificates, by us or by the other side.
func isAuth(err error) bool {
	var t *quic.TransportError
	return errors.As(err, &t) && t.ErrorCode.IsCryptoError()
}

// asForbidden returns err as a typed refusal if a node closed the connection because of the
// certificate's role.
func asForbidden(err error) error {
	app, ok := errors.AsType[*quic.ApplicationError](err)
	if ok && app.ErrorCode == quic.ApplicationErrorCode(protocol.CloseForbidden) {
		return &wire.Error{Code: wire.CodeForbidden, Detail: app.ErrorMessage}
	}
	return err
}

// isOverloaded reports whether a node closed the connection because it is overloaded.
func isOverloaded(err error) bool {
	var app *quic.ApplicationError
	return errors.As(err, &app) && app.ErrorCode == quic.ApplicationErrorCode(protocol.CloseOverload)
}
