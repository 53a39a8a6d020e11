package cmdline

import "fmt"

// UsageError says that the command line, the environment or the configuration file is wrong, so the
// command has done nothing.
type UsageError struct {
	Err error
	// Hint is what the user should do next.
	Hint string
}

// Error returns the cause's text; the hint is printed apart.
func (e *UsageError) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *UsageError) Unwrap() error { return e.Err }

// Usagef takes a hint, and returns a function that makes usage errors with that hint:
//
//	Usagef("check --config")("%s is empty", path)
func Usagef(hint string, hintArgs ...any) func(format string, args ...any) error {
	h := fmt.Sprintf(hint, hintArgs...)
	return func(format string, args ...any) error {
		return &UsageError{Err: fmt.Errorf(format, args...), Hint: h}
	}
}
