package bucket

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"
	"golang.org/x/sync/errgroup"
)

const (
	// deletesAtOnce is the most that S3 deletes in one request.
	deletesAtOnce = 1000
	// singleDeletes is how many deletions run concurrently at a server that cannot delete in bulk.
	// The client keeps as many connections.
	singleDeletes = 16
)

func (b *s3) Delete(ctx context.Context, keys []string) error {
	for some := range slices.Chunk(keys, deletesAtOnce) {
		if err := b.do(ctx, func() error { return b.deleteSome(ctx, some) }); err != nil {
			return explain(err)
		}
	}
	return nil
}

// deleteSome deletes with one request if the server understands that. A refusal is not remembered,
// because status 400 also has transient causes.
func (b *s3) deleteSome(ctx context.Context, keys []string) error {
	// At Google the client would delete one key after the other, and give no result for those that
	// are gone.
	if s3utils.IsGoogleEndpoint(*b.client.EndpointURL()) {
		return b.deleteEach(ctx, keys)
	}
	err := b.deleteTogether(ctx, keys)
	switch minio.ToErrorResponse(err).StatusCode {
	case http.StatusBadRequest, http.StatusMethodNotAllowed, http.StatusNotImplemented:
		return b.deleteEach(ctx, keys)
	}
	if missing(err) { // The server has mistaken the bulk request for one about a single object.
		return b.deleteEach(ctx, keys)
	}
	return err
}

// deleteTogether looks at the result for each key, because S3 answers 200 even if it has
// deleted none.
func (b *s3) deleteTogether(ctx context.Context, keys []string) error {
	objects := make([]minio.ObjectInfo, len(keys))
	left := map[string]bool{} // The client drops some errors, so each key needs a result.
	for i, key := range keys {
		objects[i].Key = b.prefix + key
		left[objects[i].Key] = true
	}

	results, err := b.client.RemoveObjectsWithIter(ctx, b.name, slices.Values(objects), minio.RemoveObjectsOptions{})
	if err != nil {
		return err
	}

	for r := range results {
		delete(left, r.ObjectName)
		// An error with an HTTP status belongs to the whole request.
		if !missing(r.Err) || minio.ToErrorResponse(r.Err).StatusCode != 0 {
			err = cmp.Or(err, r.Err)
		}
	}

	err = cmp.Or(err, ctx.Err())
	if err == nil && len(left) > 0 {
		return fmt.Errorf("S3 has not deleted %d of %d objects", len(left), len(keys))
	}
	return err
}

func (b *s3) deleteEach(ctx context.Context, keys []string) error {
	group, running := errgroup.WithContext(ctx)
	group.SetLimit(singleDeletes)
	for _, key := range keys {
		if running.Err() != nil {
			break
		}
		group.Go(func() error {
			err := b.client.RemoveObject(running, b.name, b.prefix+key, minio.RemoveObjectOptions{})
			if !missing(err) {
				return err
			}
			return nil
		})
	}
	return cmp.Or(group.Wait(), ctx.Err())
}
