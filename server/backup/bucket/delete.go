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
	// deletesAtOnce is the largest number of objects that S3 deletes in one request.
	deletesAtOnce = 1000
	// singleDeletes is how many deletions run concurrently at a server that cannot delete in bulk.
	// The S3 client keeps that many connections.
	singleDeletes = 16
)

// Delete removes the objects with the given keys. It is no error if an object does not exist.
//
// S3 has a bulk request that deletes many objects, but not all compatible servers support it. So
// Delete tries that request first (deleteTogether), and falls back to one request for each object
// (deleteEach). b.do repeats a call while the server throttles it. missing reports whether an error
// means "no such object".
func (b *s3) Delete(ctx context.Context, keys []string) error {
	for some := range slices.Chunk(keys, deletesAtOnce) {
		if err := b.do(ctx, func() error { return b.deleteSome(ctx, some) }); err != nil {
			return explain(err)
		}
	}
	return nil
}

// deleteSome deletes up to deletesAtOnce keys with one bulk request, and falls back to a request
// for each key if the server refuses that. The refusal is not remembered, because status 400 also
// has transient causes.
func (b *s3) deleteSome(ctx context.Context, keys []string) error {
	// Do not use the bulk request for Google's storage. There the S3 client turns it into one
	// deletion after the other, and reports no result for the keys that are gone already.
	// deleteTogether would take those for failures.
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

// deleteTogether deletes keys with one bulk request. It checks the result for each key, because S3
// answers with status 200 even if it has deleted none.
func (b *s3) deleteTogether(ctx context.Context, keys []string) error {
	objects := make([]minio.ObjectInfo, len(keys))
	// left has the keys for which no result has arrived yet. The S3 client drops some errors
	// silently, so a key that stays in left counts as not deleted.
	left := map[string]bool{}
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
		// Keep the first error. "No such object" is normally the result for one key, and is
		// ignored, since that object is gone. But if that error has an HTTP status, it is the
		// answer to the whole request, and nothing was deleted.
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

// deleteEach deletes keys with one request each, several at a time, and stops at the first error.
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
