package quictransport

import (
	"context"
	"errors"
	"fmt"

	"github.com/quic-go/quic-go"
)

// Reason says why a connection ended. The node that closes a connection sends its reason to the
// other as a QUIC application error code, so the numbers must never change. The comments below
// speak from the point of view of the node that closes: "the other side" is the node that is told
// the reason.
type Reason uint8

// ReasonNone is used to end a snapshot stream that is not needed any more. A connection to a peer
// never ends with this reason.
const ReasonNone Reason = 0

// The reasons that are sent to the peer.
const (
	// ReasonShutdown means that the closing node is stopping on purpose.
	ReasonShutdown Reason = 1
	// ReasonStaleEpoch means that the other side kept sending frames with an outdated epoch, or
	// claimed an implausible one.
	ReasonStaleEpoch Reason = 2
	// ReasonWrongCluster means that the other side belongs to another cluster.
	ReasonWrongCluster Reason = 3
	// ReasonDuplicate means that the two nodes have a second connection, which is kept instead.
	ReasonDuplicate Reason = 4
	// ReasonBadFrame means that the other side has violated the protocol.
	ReasonBadFrame Reason = 5
	// ReasonOverload means that the other side does not read what it is sent, or that there are too
	// many connections.
	ReasonOverload Reason = 6
	// ReasonRemoved means that the other side has been removed from the cluster.
	ReasonRemoved Reason = 7
	// ReasonVersion means that the two nodes have no version of the wire protocol in common.
	ReasonVersion Reason = 8
	// ReasonGeneration means that the other side runs from another data directory than the one that
	// is registered for its node id.
	ReasonGeneration Reason = 9
	// ReasonIdentity means that the other side's certificate is revoked, or names another node than
	// the one that it claims to be in its first message (the preface).
	ReasonIdentity Reason = 10
	// ReasonSilence means that nothing was received for too long, or that the other side's port is
	// closed and it does not answer.
	ReasonSilence Reason = 11
	// ReasonRefused means that the closing node does not serve the protocol that the other side has
	// asked for.
	ReasonRefused Reason = 12
	// ReasonReverted means that the closing node has found its own data directory to be an older
	// copy or a clone.
	ReasonReverted Reason = 17
	// ReasonClone means that another process with the other side's node id is already connected,
	// and has proved to be alive.
	ReasonClone Reason = 18
	// ReasonShutOut means that the operator has declared the other side permanently lost, and that
	// the cluster goes on without it.
	ReasonShutOut Reason = 19
	// ReasonOutdated means that the other side's program knows too low a version of its own state
	// machines. The cluster never goes back to that version.
	ReasonOutdated Reason = 20
	// ReasonFoundedEarlier and ReasonFoundedLater mean that the other side's cluster has the same
	// id as that of the closing node, but was founded before it or after it.
	ReasonFoundedEarlier Reason = 21
	ReasonFoundedLater   Reason = 22
	// ReasonGivenUp means that the operator has declared the other side's data directory lost, and
	// that the cluster has gone on without it. The node itself is still a member.
	ReasonGivenUp Reason = 23
)

// The reasons that are never sent. A node derives them from the way in which a connection ended.
const (
	// ReasonIdle means that QUIC's own idle timeout has expired.
	ReasonIdle Reason = 13
	// ReasonReset means that the peer's process is gone. A new process at its address does not know
	// the connection, and has answered with QUIC's stateless reset.
	ReasonReset Reason = 14
	// ReasonKilled means that this node's transport was killed.
	ReasonKilled Reason = 15
	// ReasonOther stands for any other cause, which is usually a network error.
	ReasonOther Reason = 16

	numReasons = 24
)

// Reasons returns all reasons.
func Reasons() (all []Reason) {
	for r := range Reason(numReasons) {
		all = append(all, r)
	}
	return all
}

var reasonText = [numReasons]string{
	ReasonNone:           "done",
	ReasonShutdown:       "shutdown",
	ReasonStaleEpoch:     "stale epoch",
	ReasonWrongCluster:   "wrong cluster",
	ReasonDuplicate:      "duplicate",
	ReasonBadFrame:       "bad frame",
	ReasonOverload:       "overload",
	ReasonRemoved:        "removed",
	ReasonVersion:        "version",
	ReasonGeneration:     "generation",
	ReasonIdentity:       "identity",
	ReasonSilence:        "silence",
	ReasonRefused:        "refused",
	ReasonIdle:           "idle",
	ReasonReset:          "reset",
	ReasonKilled:         "killed",
	ReasonOther:          "other",
	ReasonReverted:       "reverted",
	ReasonClone:          "clone",
	ReasonShutOut:        "shut out",
	ReasonOutdated:       "outdated",
	ReasonFoundedEarlier: "founded earlier",
	ReasonFoundedLater:   "founded later",
	ReasonGivenUp:        "given up",
}

// String returns the reason in words, as it is labelled in metrics.
func (r Reason) String() string {
	if int(r) < len(reasonText) && reasonText[r] != "" {
		return reasonText[r]
	}
	return fmt.Sprintf("reason %d", uint8(r))
}

// sendable reports whether r may be sent to a peer.
func (r Reason) sendable() bool {
	return (r >= ReasonShutdown && r <= ReasonRefused) || (r >= ReasonReverted && r <= ReasonGivenUp)
}

// reasonOf converts a QUIC application error code to a Reason. It returns fallback if the code is
// not that of a sendable reason.
func reasonOf(code uint64, fallback Reason) Reason {
	if code < numReasons && Reason(code).sendable() {
		return Reason(code)
	}
	return fallback
}

// closeWithReason closes a connection, and tells the other side why. A reason that may not be sent
// is replaced with ReasonNone.
func closeWithReason(qc *quic.Conn, r Reason, text string) {
	_ = qc.CloseWithError(quic.ApplicationErrorCode(reasonOf(uint64(r), ReasonNone)), text)
}

// CloseError says how a connection ended.
type CloseError struct {
	Reason Reason
	// Remote is true if the peer has closed the connection, and false if this node has.
	Remote bool
	// Text is the closing side's explanation.
	Text string
}

// Error returns a message that says which side has closed the connection, and why.
func (e *CloseError) Error() string {
	side := "closed here"
	if e.Remote {
		side = "closed by the peer"
	}
	s := fmt.Sprintf("connection %s: %s", side, e.Reason)
	if e.Text != "" {
		s += ": " + e.Text
	}
	return s
}

// closeErrorOf converts the error with which QUIC reports the end of a connection to a CloseError.
func closeErrorOf(err error) *CloseError {
	var (
		app   *quic.ApplicationError
		reset *quic.StatelessResetError
		alert *quic.TransportError
		idle  *quic.IdleTimeoutError
	)
	switch {
	case errors.As(err, &app):
		return &CloseError{
			Reason: reasonOf(uint64(app.ErrorCode), ReasonOther),
			Remote: app.Remote,
			Text:   app.ErrorMessage,
		}
	case errors.As(err, &reset):
		return &CloseError{Reason: ReasonReset, Remote: true}
	case errors.As(err, &idle):
		return &CloseError{Reason: ReasonIdle, Text: err.Error()}
	case errors.As(err, &alert) && alert.Remote && alert.ErrorCode.IsCryptoError():
		return &CloseError{
			Reason: ReasonOther,
			Remote: true,
			Text:   "this node's certificate was refused: " + err.Error(),
		}
	case errors.Is(err, quic.ErrTransportClosed):
		return &CloseError{Reason: ReasonKilled}
	case err == nil:
		return &CloseError{Reason: ReasonOther}
	}
	return &CloseError{Reason: ReasonOther, Text: err.Error()}
}

// closeCauseOf returns how the connection qc has ended. It must be called only after qc's context
// is done.
func closeCauseOf(qc *quic.Conn) *CloseError { return closeErrorOf(context.Cause(qc.Context())) }
