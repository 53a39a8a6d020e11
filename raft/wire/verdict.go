package wire

import "errors"

// NewVerdict returns a verdict: a sentinel error that states the outcome of one request, such as
// that it was refused. Unlike other sentinels, a verdict can be hidden by WithoutVerdicts.
func NewVerdict(text string) error { return &outcomeSentinel{text} }

// outcomeSentinel is the type of every verdict.
type outcomeSentinel struct{ text string }

func (v *outcomeSentinel) Error() string { return v.text }

// WithoutVerdicts returns cause with its verdicts hidden. Use it when cause may be about another
// request than the error that will wrap it. For example, request A is refused, and an errgroup
// cancels request B with A's error as the cause. B may still take effect, so errors.Is must not
// find "refused" in B's error. Likewise, a retry may be refused after an earlier try took effect.
//
// The result matches no sentinel of NewVerdict, and no *Error that says "not applied". Everything
// else in cause still matches.
func WithoutVerdicts(cause error) error {
	// Wrap cause only if it has something to hide: an *Error, which has this method, or a verdict.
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

// Is implements errors.Is. It never matches a verdict, and matches an *Error only for an unknown
// outcome.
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
