package raft

import (
	"errors"
	"fmt"

	"flotilla/raft/wire"
)

// These are the errors of Step and New. Test for them with errors.Is.
var (
	// ErrMisdirected says that a message is for another group or another node.
	ErrMisdirected = errors.New("message for somebody else")
	// ErrMalformed says that a message contradicts itself or what its sender was told.
	ErrMalformed = errors.New("message malformed")
	// ErrTwoLeaders says that a second node claims to lead the same term: election safety is
	// broken, or the sender lies. It is an error and no assertion, because a peer must not be able
	// to cause a panic.
	ErrTwoLeaders = errors.New("two leaders in one term")
	// ErrDiverged says that the message proves that the group's replicas have different histories:
	// some disk has lost what it acknowledged. Such an error also matches ErrTwoLeaders or
	// ErrMalformed. The core's caller takes the replica out of service.
	ErrDiverged = errors.New("replicas have diverged")
	// ErrInconsistent says that what was restored from disk contradicts itself. The core's caller
	// must take the replica out of service (quarantine it).
	ErrInconsistent = errors.New("restored state inconsistent")
)

// MessageError says which message was refused and why. Nothing of the message has had any effect.
type MessageError struct {
	Type wire.MessageType
	From wire.NodeID
	// Reason is one of the sentinels of this package.
	Reason error
	What   string

	diverged bool
}

// Error names the message and the reason.
func (e *MessageError) Error() string {
	return fmt.Sprintf("message of type %d from node %d: %s: %s", e.Type, e.From, e.Reason, e.What)
}

// Unwrap returns the reason.
func (e *MessageError) Unwrap() error { return e.Reason }

// Is matches ErrDiverged if the message proves it.
func (e *MessageError) Is(target error) bool { return e.diverged && target == ErrDiverged }

// diverged is like refuse, for a message that proves ErrDiverged.
func diverged(m *wire.Message, reason error, what string) error {
	return &MessageError{Type: m.Type, From: m.From, Reason: reason, What: what, diverged: true}
}

// refuse returns the error with which Step rejects m. reason is one of the sentinels above.
func refuse(m *wire.Message, reason error, what string) error {
	return &MessageError{Type: m.Type, From: m.From, Reason: reason, What: what}
}
