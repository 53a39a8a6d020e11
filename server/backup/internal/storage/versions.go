package storage

import (
	"context"
	"iter"
	"time"
)

// Version is a noncurrent version of an object: what a versioned bucket keeps of one that was
// deleted or overwritten.
type Version struct {
	Key, ID string
	Size    int64
	// Since is when it ceased to be current. It is zero if the server does not tell.
	Since time.Time
}

// Versioner is a bucket that may keep noncurrent versions.
type Versioner interface {
	// KeepsVersions reports whether versioning is on, or has ever been. If the server will not tell
	// its setting, it stores and deletes an object under the key probe to find out.
	KeepsVersions(ctx context.Context, probe string) (bool, error)
	// NoncurrentVersions yields those below a folder, in the order of their keys. If the listing is
	// incomplete, its last element is an error.
	NoncurrentVersions(ctx context.Context, folder string) iter.Seq2[Version, error]
	// ReadVersion returns length bytes of v, beginning at offset.
	ReadVersion(ctx context.Context, v Version, offset, length int64) ([]byte, error)
	// NoncurrentDays returns after how many days a lifecycle rule expires every noncurrent version
	// below a folder, or 0 if no rule does.
	NoncurrentDays(ctx context.Context, folder string) (int, error)
}
