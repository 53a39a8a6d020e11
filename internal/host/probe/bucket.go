package probe

import "context"

type bucketKey struct{}

// WithBucketHook returns a context under which a backup in a directory calls hook before each
// request, with the key or the folder that the request is for. The hook may block, which holds the
// request, and it may be called concurrently.
func WithBucketHook(ctx context.Context, hook func(key string)) context.Context {
	return context.WithValue(ctx, bucketKey{}, hook)
}

// BeforeBucketRequest calls the hook that ctx carries. Outside tests there is none.
func BeforeBucketRequest(ctx context.Context, key string) {
	if hook, ok := ctx.Value(bucketKey{}).(func(string)); ok {
		hook(key)
	}
}
