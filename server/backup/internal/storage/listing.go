package storage

import "context"

// A bucket with versioning keeps a delete marker for each deleted object, and its server must pass
// all those markers to answer a listing. A folder whose objects come and go can have millions.

type startKey struct{}

// PastDeleted returns a context for the listing of such a folder. The listing waits long for each
// page, and may leave out the keys up to after, which may be empty. That is only a hint, so the
// caller must still skip the keys that it does not want.
func PastDeleted(ctx context.Context, after string) context.Context {
	return context.WithValue(ctx, startKey{}, after)
}

// StartOf returns the key that was given to PastDeleted, and whether ctx stems from that function.
func StartOf(ctx context.Context) (after string, pastDeleted bool) {
	after, pastDeleted = ctx.Value(startKey{}).(string)
	return after, pastDeleted
}
