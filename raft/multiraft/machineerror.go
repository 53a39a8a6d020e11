package multiraft

import (
	"errors"
	"fmt"
	"hash/fnv"
	"io/fs"
	"slices"

	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
)

// machineError stands for an error that the machine on another node has returned for a query. Its
// caller should be able to treat it like the error of a local machine. So it has the same text and
// no code, and errors.Is finds in it the errors that the original is or wraps, with two limits:
//   - What the original matches only by an Is method is not found, except for systemSentinels.
//   - If the original wraps a *wire.Error, only that one travels (request.reply).
//
// An error value cannot travel, so its fingerprint does: a hash of its type and its text. Both
// nodes run the same program, in which a sentinel error has the same fingerprint.
//
// The reply to the forwarded query is [text, [fingerprint, ...]].
type machineError struct {
	text         string
	fingerprints []uint64 // of the original, and of the errors that it wraps
}

// These bound the reply that carries a machineError.
const (
	maxErrorText    = 16 << 10
	maxFingerprints = 64
)

// systemSentinels are the errors that an error of the operating system matches without
// wrapping them.
var systemSentinels = []error{fs.ErrNotExist, fs.ErrExist, fs.ErrPermission, errors.ErrUnsupported}

func (e *machineError) Error() string { return e.text }

// Is reports whether the original was or wrapped an error with the type and the text of target.
func (e *machineError) Is(target error) bool {
	return slices.Contains(e.fingerprints, fingerprintOf(target))
}

func fingerprintOf(err error) uint64 {
	hash := fnv.New64a()
	_, _ = fmt.Fprintf(hash, "%T %v", err, err)
	return hash.Sum64()
}

// appendFingerprints appends the fingerprints of err and of all that it wraps, until dst
// has maxFingerprints.
func appendFingerprints(dst []uint64, err error) []uint64 {
	if err == nil || len(dst) == maxFingerprints {
		return dst
	}
	dst = append(dst, fingerprintOf(err))
	switch err := err.(type) {
	case interface{ Unwrap() error }:
		dst = appendFingerprints(dst, err.Unwrap())
	case interface{ Unwrap() []error }:
		for _, wrapped := range err.Unwrap() {
			dst = appendFingerprints(dst, wrapped)
		}
	}
	return dst
}

// machineErrorReply returns the reply to a query that g's machine has failed with failure. The
// query's guard has tried failure's methods, but an Is method may panic only for certain targets.
func (g *group) machineErrorReply(failure error) (reply []byte, err error) {
	guard.Run(func() error {
		reply = appendMachineError(nil, failure)
		return nil
	}, &err)
	return reply, g.queryError("Query", err)
}

// appendMachineError appends the reply to a query that the machine has failed with err.
func appendMachineError(dst []byte, err error) []byte {
	var fingerprints []uint64
	for _, sentinel := range systemSentinels {
		if errors.Is(err, sentinel) {
			fingerprints = append(fingerprints, fingerprintOf(sentinel))
		}
	}
	fingerprints = appendFingerprints(fingerprints, err)
	text := []byte(err.Error())

	dst = wire.AppendArray(dst, 2)
	dst = wire.AppendBytes(dst, text[:min(len(text), maxErrorText)])
	dst = wire.AppendArray(dst, len(fingerprints))
	for _, fingerprint := range fingerprints {
		dst = wire.AppendUint(dst, fingerprint)
	}
	return dst
}

// readMachineError decodes what appendMachineError has written. It returns nil for any other reply.
func readMachineError(reply []byte) *machineError {
	r := wire.NewReader(reply)
	if r.ArrayLen(3) != 2 { // an answer has three fields
		return nil
	}
	failure := &machineError{text: string(r.Bytes())}
	for range r.ArrayLen(maxFingerprints) {
		failure.fingerprints = append(failure.fingerprints, r.Uint())
	}
	if r.Done() != nil {
		return nil
	}
	return failure
}
