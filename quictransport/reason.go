package quictransport

import (
	"context"
	"errors"
	"fmt"

	"github.com/quic-go/quic-go"
)

// Reason is why a connection ended. Most reasons are sent as QUIC application error codes, so their
// numbers never change.
type Reason uint8

// ReasonNone ends a snapshot stream whose owner is done with it. A connection to a peer never ends
// with this reason.
const ReasonNone Reason = 0

// The reasons that are sent to the peer.
const (
	// ReasonShutdown: the node that closed is stopping on purpose.
	ReasonShutdown Reason = 1
	// ReasonStaleEpoch: the other side kept sending frames of an epoch that is over, or claimed an
	// implausible one.
	ReasonStaleEpoch Reason = 2
	// ReasonWrongCluster: the other side belongs to another cluster.
	ReasonWrongCluster Reason = 3
	// ReasonDuplicate: another connection of the same pair of nodes is kept.
	ReasonDuplicate Reason = 4
	// ReasonBadFrame: the other side sent something that is not the protocol.
	ReasonBadFrame Reason = 5
	// ReasonOverload: the other side does not read, or there are too many connections.
	ReasonOverload Reason = 6
	// ReasonRemoved: the other side is no longer a member of the cluster.
	ReasonRemoved Reason = 7
	// ReasonVersion: the ranges of wire versions are disjoint.
	ReasonVersion Reason = 8
	// ReasonGeneration: the other side's data directory is not the one known under its id.
	ReasonGeneration Reason = 9
	// ReasonIdentity: the certificate is revoked, or names another node than the preface does.
	ReasonIdentity Reason = 10
	// ReasonSilence: nothing was received for too long, or the other side's port is closed and it
	// does not answer.
	ReasonSilence Reason = 11
	// ReasonRefused: this node does not serve the protocol asked for.
	ReasonRefused Reason = 12
	// ReasonReverted: the data directory of the node that closed is an older copy or a clone.
	ReasonReverted Reason = 17
	// ReasonClone: another process of the other side's node is connected, and has proved to
	// be alive.
	ReasonClone Reason = 18
	// ReasonShutOut: the operator has declared the other side permanently lost, and the cluster
	// goes on without it.
	ReasonShutOut Reason = 19
)

// The reasons that are only seen locally.
const (
	// ReasonIdle: QUIC's own idle timeout.
	ReasonIdle Reason = 13
	// ReasonReset: the other side's process is gone and a new one says so.
	ReasonReset Reason = 14
	// ReasonKilled: this transport was killed.
	ReasonKilled Reason = 15
	// ReasonOther: anything else, network errors above all.
	ReasonOther Reason = 16

	numReasons = 20
)

// Reasons returns all reasons.
func Reasons() (all []Reason) {
	for r := range Reason(numReasons) {
		all = append(all, r)
	}
	return all
}

var reasonText = [numReasons]string{
	ReasonNone:         "done",
	ReasonShutdown:     "shutdown",
	ReasonStaleEpoch:   "stale epoch",
	ReasonWrongCluster: "wrong cluster",
	ReasonDuplicate:    "duplicate",
	ReasonBadFrame:     "bad frame",
	ReasonOverload:     "overload",
	ReasonRemoved:      "removed",
	ReasonVersion:      "version",
	ReasonGeneration:   "generation",
	ReasonIdentity:     "identity",
	ReasonSilence:      "silence",
	ReasonRefused:      "refused",
	ReasonIdle:         "idle",
	ReasonReset:        "reset",
	ReasonKilled:       "killed",
	ReasonOther:        "other",
	ReasonReverted:     "reverted",
	ReasonClone:        "clone",
	ReasonShutOut:      "shut out",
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
	return r >= ReasonShutdown && r <= ReasonRefused || r == ReasonReverted || r == ReasonClone || r == ReasonShutOut
}

// reasonOf reads a QUIC error code. It returns fallback if the code is not that of a
// sendable reason.
func reasonOf(code uint64, fallback Reason) Reason {
	if code < numReasons && Reason(code).sendable() {
		return Reason(code)
	}
	return fallback
}

// closeWithReason closes a connection, and tells the other side why.
func closeWithReason(qc *quic.Conn, r Reason, text string) {
	_ = qc.CloseWithError(quic.ApplicationErrorCode(reasonOf(uint64(r), ReasonNone)), text)
}

// CloseError says how a connection ended.
type CloseError struct {
	Reason Reason
	// Remote is true when the other side closed.
	Remote bool
	// Text is the closing side's explanation.
	Text string
}

// Error names reason, side and text.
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

// closeErrorOf translates what QUIC says about the end of a connection.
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

// endOf returns how qc ended; call it once its context is done.
func endOf(qc *quic.Conn) *CloseError { return closeErrorOf(context.Cause(qc.Context())) }
