package contents

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"sync"

	"flotilla/internal/util/guard"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

// ObjectError says that an object cannot be used: it is damaged, missing, of another cluster, or
// encrypted to another key.
type ObjectError struct {
	Key string
	Err error
}

// Error names the object and what is wrong with it.
func (e *ObjectError) Error() string { return fmt.Sprintf("object %s: %v", e.Key, e.Err) }

// Unwrap returns the cause.
func (e *ObjectError) Unwrap() error { return e.Err }

// The causes of an ObjectError, beside bucket.ErrMissing.
var (
	ErrDamaged = records.ErrDamaged
	ErrForeign = records.ErrForeign
	ErrKey     = records.ErrKey
)

// PutObject stores a new object under key. fill adds the sections to a copy of w, in another
// goroutine, and they are uploaded while it does. If fill fails or panics, nothing is stored.
func PutObject(
	ctx context.Context,
	b bucket.Bucket,
	key string,
	w records.ObjectWriter,
	fill func(*records.ObjectWriter) error,
) error {
	from, to := io.Pipe()
	var filling sync.WaitGroup
	defer filling.Wait()
	defer from.Close()
	filling.Go(func() {
		w.Out = to
		err := guard.Catch(func() error { return fill(&w) })
		if err == nil {
			err = guard.Catch(w.Close)
		}
		to.CloseWithError(err)
	})
	return b.Put(ctx, key, from)
}

// Fetch returns exactly length bytes of an object.
func Fetch(ctx context.Context, b bucket.Bucket, key string, offset, length int64) ([]byte, error) {
	body, err := b.Get(ctx, key, offset, length)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	content := make([]byte, length)
	if _, err := io.ReadFull(body, content); err != nil {
		return nil, fmt.Errorf("read %d bytes at %d: %w", length, offset, err)
	}
	return content, nil
}

// PutNamed replaces an object. Its error names the key, since the bucket may refuse only that one.
func PutNamed(ctx context.Context, b bucket.Bucket, key string, content []byte) error {
	if err := b.Put(ctx, key, bytes.NewReader(content)); err != nil {
		return fmt.Errorf("replace %s: %w", key, err)
	}
	return nil
}
