package wire

import "errors"

// These predicates say which failed requests may be made again. They differ in whether the request
// may have had an effect, and whether there is another node to ask.

// IsTransient reports whether another node, or the same one later, may answer differently. The
// request may have had an effect, so this suits only requests that are harmless to repeat.
func IsTransient(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && (e.Retryable() || e.Code == CodeUnknownGroup)
}

// MayRetryElsewhere is IsTransient for a request that must take effect at most once.
func MayRetryElsewhere(err error) bool {
	return IsTransient(err) && CodeOf(err) != CodeUnknownOutcome
}

// MayRetryLater is MayRetryElsewhere for a caller that has no other node to ask.
func MayRetryLater(err error) bool {
	return MayRetryElsewhere(err) && CodeOf(err) != CodeUnknownGroup
}
