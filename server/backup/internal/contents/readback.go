package contents

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"slices"

	"flotilla/internal/util/byteio"
	"flotilla/server/backup/bucket"
)

// VerifyingBucket is a bucket whose Put fails unless the object then has the bytes that were sent.
// It is for objects that replace others.
type VerifyingBucket struct{ bucket.Bucket }

// Put implements bucket.Bucket.
func (b VerifyingBucket) Put(ctx context.Context, key string, r io.Reader) error {
	want, got := sha256.New(), sha256.New()
	sent := &byteio.CountingWriter{To: want}
	if err := b.Bucket.Put(ctx, key, io.TeeReader(r, sent)); err != nil {
		return err
	}
	if err := CopyObject(ctx, got, b.Bucket, bucket.Object{Key: key, Size: sent.N}); err != nil {
		return fmt.Errorf("read %s back: %w", key, err)
	}
	if !slices.Equal(got.Sum(nil), want.Sum(nil)) {
		return fmt.Errorf("read %s back: its content differs from what was sent", key)
	}
	return nil
}

// CopyObject writes a whole object to w.
func CopyObject(ctx context.Context, w io.Writer, b bucket.Bucket, o bucket.Object) error {
	body, err := b.Get(ctx, o.Key, 0, o.Size)
	if err != nil {
		return err
	}
	defer body.Close()
	_, err = io.CopyN(w, body, o.Size)
	return err
}
