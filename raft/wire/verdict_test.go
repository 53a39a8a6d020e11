package wire

import (
	"context"
	"errors"
	"io/fs"
	"testing"
)

func TestRefusalOfAnotherRequestDoesNotMatch(t *testing.T) {
	exists := NewVerdict("exists")
	other := &Error{Code: CodeConflict, Cause: exists}
	if !errors.Is(other, exists) {
		t.Error("a refusal lacks its own verdict")
	}
	for _, code := range []Code{CodeUnknownOutcome, CodeTimeout} {
		for _, cause := range []error{other, exists} {
			err := &Error{Code: code, Cause: errors.Join(cause, &fs.PathError{Err: context.Canceled})}
			if errors.Is(err, exists) || errors.Is(err, &Error{Code: CodeConflict}) {
				t.Errorf("%q matches the refusal", err)
			}
			if !errors.Is(err, context.Canceled) || !errors.As(err, new(*fs.PathError)) || CodeOf(err) != code {
				t.Errorf("%q has lost its code or a cause", err)
			}
		}
	}
}
