package wire

import "errors"

// NewVerdict returns an outcome sentinel: a sentinel error that states the outcome of one request,
// such as that it was refused. Unlike other sentinels, WithoutVerdicts can hide it.
func NewVerdict(text string) error { return &outcomeSentinel{text} }

type outcomeSentinel struct{ text string }

func (v *outcomeSentinel) Error() string { return v.text }

// WithoutVerdicts returns cause with its outcome sentinels hidden. Use it to wrap cause in an error
// that has an outcome of its own, because the cause may be about another request. For example, an
// errgroup cancels its context with the first failure, and a later try may be refused after an
// earlier one took effect. A caller must not conclude from either that its own request was refused.
//
// The result matches no sentinel of NewVerdict, and no *Error that says "not applied". Everything
// else in cause still matches.
func WithoutVerdicts(cause error) error {
	var failedRequest interface{ Ambiguous() bool }
	if errors.As(cause, &failedRequest) || errors.As(cause, new(*outcomeSentinel)) {
		return &filtered{cause}
	}
	return cause
}

// filtered is the result of WithoutVerdicts. It has no Unwrap, so that errors.Is and errors.As
// reach the cause only through its Is and As methods.
type filtered struct{ cause error }

func (f *filtered) Error() string { return f.cause.Error() }

// Is implements errors.Is.
func (f *filtered) Is(target error) bool {
	switch t := target.(type) {
	case *outcomeSentinel:
		return false
	case *Error:
		return t.Ambiguous() && errors.Is(f.cause, target)
	}
	return errors.Is(f.cause, target)
}

// As implements errors.As. It hides an *Error in the cause, unless that error's outcome is unknown.
func (f *filtered) As(target any) bool {
	if _, ok := target.(**Error); ok && CodeOf(f.cause) != CodeUnknownOutcome {
		return false
	}
	return errors.As(f.cause, target)
}
