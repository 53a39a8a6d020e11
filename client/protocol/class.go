package protocol

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"flotilla/raft/wire"
)

// Class is a category of errors, chosen by what a caller can do about them. The many specific codes
// of errors (wire.Code) each belong to one of a few classes. A class's number is also the exit code
// of the command line.
type Class uint8

// The classes. docs/reference/interfaces.md lists them as exit codes.
const (
	// ClassInternal means a bug in flotilla.
	ClassInternal Class = 1
	// ClassUsage means that the request is invalid, or exceeds a documented limit.
	ClassUsage Class = 2
	// ClassUnavailable means that the request cannot be served now. Nothing was written.
	ClassUnavailable Class = 3
	// ClassPrecondition means that a precondition has failed, or that the key does not exist.
	ClassPrecondition Class = 4
	// ClassUnhealthy means that the cluster is unhealthy.
	ClassUnhealthy Class = 5
	// ClassAuth means that authentication or TLS has failed, or that the role in the caller's
	// certificate does not allow the request.
	ClassAuth Class = 6
	// ClassOutcomeUnknown means that the write may have happened, or may still happen.
	ClassOutcomeUnknown Class = 7
	// ClassFenced means that the request was refused for safety. Either it came from a node that
	// had missed a change of leadership, or carrying it out would be risky.
	ClassFenced Class = 8
)

var classText = [...]string{
	ClassInternal:       "internal",
	ClassUsage:          "usage",
	ClassUnavailable:    "unavailable",
	ClassPrecondition:   "precondition",
	ClassUnhealthy:      "unhealthy",
	ClassAuth:           "auth",
	ClassOutcomeUnknown: "outcome_unknown",
	ClassFenced:         "fenced",
}

// String returns the class's name, as it appears in JSON.
func (c Class) String() string {
	if int(c) < len(classText) && classText[c] != "" {
		return classText[c]
	}
	return fmt.Sprintf("class_%d", uint8(c))
}

// ExitCode returns the exit code of a command that ends with an error of this class.
func (c Class) ExitCode() int { return int(c) }

// MarshalText returns the class's name.
func (c Class) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// Problem is an error in the form in which it appears in JSON, both in HTTP responses and in the
// output of the command line.
type Problem struct {
	// Code is the stable name of the specific error.
	Code    string `json:"code"`
	Class   Class  `json:"class"`
	Message string `json:"message"`
	// Hint tells the user what to do next. It may be empty.
	Hint string `json:"hint"`
}

// codeKinds gives the Code, the Class and the Hint of the Problem for each wire.Code.
var codeKinds = map[wire.Code]struct {
	name  string
	class Class
	hint  string
}{
	wire.CodeInternal:  {"internal", ClassInternal, "see the node's log"},
	wire.CodeNotLeader: {"not_leader", ClassUnavailable, "ask the leader, or try again"},
	wire.CodeNoLeader: {
		"no_leader", ClassUnavailable,
		"an election is under way, or too few nodes are up for one: see flotilla status, then try again",
	},
	wire.CodeOverloaded:     {"overloaded", ClassUnavailable, "try again later, with fewer requests at a time"},
	wire.CodeUnknownGroup:   {"unknown_group", ClassUnavailable, "the routing may have changed: try again"},
	wire.CodeQuarantined:    {"quarantined", ClassUnavailable, "this replica was taken out of service: see the node's log"},
	wire.CodeStopped:        {"stopping", ClassUnavailable, "ask another node"},
	wire.CodeStaleEpoch:     {"stale_epoch", ClassFenced, "the node missed a change of leadership: try again"},
	wire.CodeUnknownOutcome: {"outcome_unknown", ClassOutcomeUnknown, "read the key to see whether the write happened"},
	wire.CodeTooLarge:       {"too_large", ClassUsage, "keys have 1 to 4096 bytes, values at most 1 MiB"},
	wire.CodeUnreachable:    {"unreachable", ClassUnavailable, "check endpoints and network, then try again"},
	wire.CodeNotApplied:     {"not_applied", ClassUnavailable, "the request had no effect: try again"},
	wire.CodeStorage:        {"storage", ClassUnavailable, "the node's disk refuses writes: see its log"},
	wire.CodeBadRequest:     {"bad_request", ClassUsage, "docs/reference/node.md lists paths and parameters, and limits.md the limits"},
	wire.CodeTimeout:        {"timeout", ClassUnavailable, "try again, with a longer timeout"},
	wire.CodeConflict:       {"conflict", ClassPrecondition, "the cluster's current state does not allow this: see flotilla status"},
	wire.CodeUnsafe:         {"unsafe", ClassFenced, "this request changed nothing; the message names the risk or a safe way"},
	wire.CodeForbidden:      {"forbidden", ClassAuth, "use a certificate with another role: flotilla cert client --help"},
}

// ClassOf returns the class of code. A code that this version does not know has ClassInternal.
func ClassOf(code wire.Code) Class { return cmp.Or(codeKinds[code].class, ClassInternal) }

// ProblemOf converts e to a Problem.
func ProblemOf(e *wire.Error) Problem {
	k := cmp.Or(codeKinds[e.Code], codeKinds[wire.CodeInternal])
	p := Problem{Code: k.name, Class: k.class, Message: e.Error(), Hint: k.hint}
	// The text of e names the group, which is irrelevant to errors of these classes. Leave it out.
	if (k.class == ClassUsage || k.class == ClassAuth) && e.Detail != "" {
		p.Message = e.Code.String() + ": " + e.Detail
	}
	return p
}

// NoAnswer is the error of a call that has timed out. Its value is how long the call has waited. It
// matches context.DeadlineExceeded.
type NoAnswer time.Duration

// Error implements error.
func (d NoAnswer) Error() string { return fmt.Sprintf("no answer within %v", time.Duration(d)) }

// Is matches context.DeadlineExceeded.
func (NoAnswer) Is(target error) bool { return target == context.DeadlineExceeded }
