package protocol

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"flotilla/raft/wire"
)

// Class sorts errors by what a caller can do about them. Its number is the exit code of the
// command line.
type Class uint8

// The classes. docs/reference/interfaces.md lists them as exit codes.
const (
	// ClassInternal: a fault of this software.
	ClassInternal Class = 1
	// ClassUsage: the request makes no sense or is over a documented limit.
	ClassUsage Class = 2
	// ClassUnavailable: not possible now, and nothing was written.
	ClassUnavailable Class = 3
	// ClassPrecondition: a precondition failed, or the key does not exist.
	ClassPrecondition Class = 4
	// ClassUnhealthy: the cluster is unhealthy.
	ClassUnhealthy Class = 5
	// ClassAuth: authentication, TLS, or a certificate's role.
	ClassAuth Class = 6
	// ClassOutcomeUnknown: the write may have happened, or may happen later.
	ClassOutcomeUnknown Class = 7
	// ClassFenced: refused as fenced or unsafe.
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

// Problem is an error as callers outside of Go see it: the JSON of HTTP and of the command line.
type Problem struct {
	// Code is the stable name of the specific error.
	Code    string `json:"code"`
	Class   Class  `json:"class"`
	Message string `json:"message"`
	// Hint is the next step; it may be empty.
	Hint string `json:"hint"`
}

// codeKinds says how each wire code is presented to callers.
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
	wire.CodeNotApplied:     {"not_applied", ClassUnavailable, "the leader changed: try again"},
	wire.CodeStorage:        {"storage", ClassUnavailable, "the node's disk refuses writes: see its log"},
	wire.CodeBadRequest:     {"bad_request", ClassUsage, "docs/reference/node.md lists paths and parameters, and limits.md the limits"},
	wire.CodeTimeout:        {"timeout", ClassUnavailable, "try again, with a longer timeout"},
	wire.CodeConflict:       {"conflict", ClassPrecondition, "the cluster's current state does not allow this: see flotilla status"},
	wire.CodeUnsafe:         {"unsafe", ClassFenced, "this request changed nothing; the message names the risk or a safe way"},
	wire.CodeForbidden:      {"forbidden", ClassAuth, "use a certificate with another role: flotilla cert client --help"},
}

// ClassOf returns the class of a wire code; codes of a newer version count as internal.
func ClassOf(code wire.Code) Class { return cmp.Or(codeKinds[code].class, ClassInternal) }

// ProblemOf returns how callers see e.
func ProblemOf(e *wire.Error) Problem {
	k := cmp.Or(codeKinds[e.Code], codeKinds[wire.CodeInternal])
	p := Problem{Code: k.name, Class: k.class, Message: e.Error(), Hint: k.hint}
	if (k.class == ClassUsage || k.class == ClassAuth) && e.Detail != "" {
		p.Message = e.Code.String() + ": " + e.Detail // the group is irrelevant to these errors
	}
	return p
}

// NoAnswer is a context.DeadlineExceeded that says how long was waited.
type NoAnswer time.Duration

// Error implements error.
func (d NoAnswer) Error() string { return fmt.Sprintf("no answer within %v", time.Duration(d)) }

// Is matches context.DeadlineExceeded.
func (NoAnswer) Is(target error) bool { return target == context.DeadlineExceeded }
