package saved

import "context"

// These context keys carry two options for listing the objects in a backup's bucket: a callback for
// the progress, and whether to look for each object. The options are not parameters, because the
// listing happens deep inside the backup's readers, whose signatures are public and cannot change.
type (
	progressKey struct{}
	thoroughKey struct{}
)

// WithProgress returns a context that makes a listing of a backup call report as it goes, with the
// number of objects found since the last call. The calls may be concurrent.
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

// Thorough returns a context that makes a reader look for the objects that its plan needs.
// Otherwise it may rely on a stored list of them, and notices a missing one only when it reads it.
// It is for dry runs, which read none.
func Thorough(ctx context.Context) context.Context {
	return context.WithValue(ctx, thoroughKey{}, true)
}

// IsThorough reports whether ctx stems from Thorough.
func IsThorough(ctx context.Context) bool { return ctx.Value(thoroughKey{}) != nil }
