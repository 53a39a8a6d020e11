package wire

import (
	"errors"
	"fmt"
)

// Code says what kind of failure an Error is. Codes are sent to other nodes and to clients, so
// their numbers never change.
type Code uint8

// The codes. With CodeUnknownOutcome the request may take effect. With every other code a proposal
// was not applied: it has had no effect, and will have none. Of an administrative request,
// CodeInternal promises nothing.
const (
	// CodeInternal reports a bug in this software.
	CodeInternal Code = 1
	// CodeNotLeader says that the node does not lead the group. Error.Leader names the leader if it
	// is known.
	CodeNotLeader Code = 2
	// CodeNoLeader says that no leader is known. An election is probably in progress.
	CodeNoLeader Code = 3
	// CodeOverloaded says that a queue is full, and that the caller should try again later.
	CodeOverloaded Code = 4
	// CodeUnknownGroup says that the group does not exist, or has no replica on the node that
	// was asked.
	CodeUnknownGroup Code = 5
	// CodeQuarantined says that the node's replica of the group was taken out of service after
	// an error.
	CodeQuarantined Code = 6
	// CodeStopped says that the node is stopping.
	CodeStopped Code = 7
	// CodeStaleEpoch says that the sender has an outdated view of the cluster. Its epoch, which
	// counts the leaderships of group 0, is behind.
	CodeStaleEpoch Code = 8
	// CodeUnknownOutcome says that the request may have been applied, or may be applied later.
	CodeUnknownOutcome Code = 9
	// CodeTooLarge says that the request exceeds a documented limit.
	CodeTooLarge Code = 10
	// CodeUnreachable says that the peer could not be reached, and that nothing was sent.
	CodeUnreachable Code = 11
	// CodeNotApplied says that the request has had no effect, for a reason that has no code here.
	CodeNotApplied Code = 12
	// CodeStorage says that this node's disk refuses writes, and that its log has stopped. It says
	// only that the request was not applied on this node.
	CodeStorage Code = 13
	// CodeBadRequest says that the request cannot be understood.
	CodeBadRequest Code = 14
	// CodeTimeout says that the deadline passed before the request was accepted.
	CodeTimeout Code = 15
	// CodeConflict says that the request was based on a version that is no longer current.
	CodeConflict Code = 16
	// CodeUnsafe says that the request would cost a group its quorum or a node its identity.
	// Error.Detail names a safe alternative.
	CodeUnsafe Code = 17
	// CodeForbidden says that the client's certificate does not allow the request.
	CodeForbidden Code = 18

	maxCode = CodeForbidden
)

var codeText = [...]string{
	CodeInternal:       "internal error",
	CodeNotLeader:      "not the leader",
	CodeNoLeader:       "no leader known",
	CodeOverloaded:     "overloaded",
	CodeUnknownGroup:   "unknown group",
	CodeQuarantined:    "group quarantined",
	CodeStopped:        "node stopping",
	CodeStaleEpoch:     "stale epoch",
	CodeUnknownOutcome: "outcome unknown",
	CodeTooLarge:       "too large",
	CodeUnreachable:    "peer unreachable",
	CodeNotApplied:     "not applied",
	CodeStorage:        "storage refuses writes",
	CodeBadRequest:     "bad request",
	CodeTimeout:        "timed out before it was accepted",
	CodeConflict:       "conflict",
	CodeUnsafe:         "unsafe",
	CodeForbidden:      "forbidden",
}

// Codes returns all codes.
func Codes() (all []Code) {
	for c := CodeInternal; c <= maxCode; c++ {
		all = append(all, c)
	}
	return all
}

// String returns the code's text.
func (c Code) String() string {
	if int(c) < len(codeText) && codeText[c] != "" {
		return codeText[c]
	}
	return fmt.Sprintf("code %d", uint8(c))
}

// Error describes a failed request. It is passed between packages and over the network.
type Error struct {
	Code  Code
	Group GroupID
	// Leader is the node to ask instead, for CodeNotLeader; NoNode otherwise.
	Leader NodeID
	// Detail says what was attempted on what, and the next step where there is one. At most
	// 512 bytes.
	Detail string
	// Cause is the underlying error, if any. It is not sent over the network.
	Cause error
}

// Error returns group, code and detail.
func (e *Error) Error() string {
	s := fmt.Sprintf("group %d: %s", e.Group, e.Code)
	if e.Leader != NoNode {
		s += fmt.Sprintf(" (leader is node %d)", e.Leader)
	}
	if e.Detail != "" {
		s += ": " + e.Detail
	}
	if e.Cause != nil {
		s += ": " + e.Cause.Error()
	}
	return s
}

// Unwrap returns the local cause.
//
// Some sentinel errors state what became of a request, such as that nothing was imported. They are
// called verdicts (NewVerdict). A request that got no answer has the cause of its canceled context
// as its Cause. That context may have been canceled with the error of another request, including
// that request's verdict. So Unwrap hides any verdict in such a cause, and errors.Is does not take
// it for the outcome of this request.
func (e *Error) Unwrap() error {
	if e.Code == CodeUnknownOutcome || e.Code == CodeTimeout {
		return WithoutVerdicts(e.Cause)
	}
	return e.Cause
}

// Is matches another *Error with the same Code, for errors.Is(err, &Error{Code: c}).
func (e *Error) Is(target error) bool {
	var t *Error
	return errors.As(target, &t) && t.Code == e.Code
}

// Retryable reports whether the same request may succeed later or elsewhere.
func (e *Error) Retryable() bool {
	switch e.Code {
	case CodeNotLeader, CodeNoLeader, CodeOverloaded, CodeStopped, CodeStaleEpoch, CodeUnknownOutcome,
		CodeUnreachable, CodeNotApplied, CodeStorage, CodeQuarantined, CodeTimeout:
		return true
	}
	return false
}

// Ambiguous reports whether the request may have been applied. A retry may then apply it twice,
// unless the client uses a session, which detects duplicates.
func (e *Error) Ambiguous() bool { return e.Code == CodeUnknownOutcome }

// CodeOf returns the Code of err's chain, or 0 when it holds no *Error.
func CodeOf(err error) Code {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Code
	}
	return 0
}

// These errors are returned by implementations of LogReader and LogStore.
var (
	// ErrCompacted says that an index lies before the log's start.
	ErrCompacted = errors.New("log compacted")
	// ErrUnavailable says that an index lies after the log's end.
	ErrUnavailable = errors.New("log entry unavailable")
	// ErrFenced means that the log has stopped permanently: a commit failed with an unknown
	// outcome, and the store refuses all further ones. Despite its name, it is unrelated to the
	// fence that refuses messages with an outdated epoch.
	ErrFenced = errors.New("log store fenced after a failed commit")
	// ErrAnswered means that the sender of a forwarded command has stopped waiting for the reply,
	// because it has the result already.
	ErrAnswered = errors.New("the result has come before the reply")
	// ErrNoSpace means that a commit was refused because the disk is nearly full. Nothing was
	// written and reads still work. The same batch can be retried when there is space. State
	// machines return it with the same meaning.
	ErrNoSpace = errors.New("no space left on the disk")
)
