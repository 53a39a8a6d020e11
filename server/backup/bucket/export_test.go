package bucket

import (
	"time"

	"github.com/minio/minio-go/v7"
)

// Tries is how often a request is made.
const Tries = tries

// SetPartBytes changes the size of parts, if b has any.
func SetPartBytes(b Bucket, n int64) {
	if b, ok := b.(*s3); ok {
		b.partBytes = n
	}
}

func SetAbortPatience(b Bucket, d time.Duration) { b.(*s3).abortPatience = d }

func ClientOf(b Bucket) *minio.Client { return b.(*s3).client }
