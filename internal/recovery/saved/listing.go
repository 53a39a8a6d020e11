package saved

import "context"

// The listings of a backup happen deep inside its readers, whose signatures are released. So the
// context says who watches them, and how thorough they are.
type (
	progressKey struct{}
	thoroughKey struct{}
)

// WithProgress returns a context whose listings call report with the number of objects that they
// have found since the last call. The calls may be concurrent.
func WithProgress(ctx context.Context, report func(objects uint64)) context.Context {
	return context.WithValue(ctx, progressKey{}, report)
}

// Progress returns the function of WithProgress, or one that does nothing.
func Progress(ctx context.Context) func(objects uint64) {
	if report, found := ctx.Value(progressKey{}).(func(uint64)); found {
		return report
	}
	return func(uint64) {}
}

// Thorough returns a context in which the description of a backup lists all its objects. That takes
// long, but shows which are missing without reading any.
func Thorough(ctx context.Context) context.Context {
	return context.WithValue(ctx, thoroughKey{}, true)
}

// IsThorough reports whether ctx stems from Thorough.
func IsThorough(ctx context.Context) bool { return ctx.Value(thoroughKey{}) != nil }
