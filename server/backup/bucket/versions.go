package bucket

import (
	"bytes"
	"context"
	"errors"
	"io"
	"iter"
	"net"
	"net/http"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7"

	"flotilla/server/backup/internal/storage"
)

var _ storage.Versioner = (*s3)(nil)

// IsOutage reports whether err is a failure of the server or the network, which a repeat may not
// meet. A request that the server denies or does not implement is none. It is exported for
// flotilla's own packages.
func IsOutage(err error) bool {
	if r, ok := errors.AsType[minio.ErrorResponse](err); ok {
		isServerError := r.StatusCode >= http.StatusInternalServerError && r.StatusCode != http.StatusNotImplemented
		return isServerError || r.StatusCode == http.StatusTooManyRequests || r.Code == "RequestTimeout"
	}
	_, isNetworkError := errors.AsType[net.Error](err)
	return isNetworkError || errors.Is(err, storage.ErrThrottled) || errors.Is(err, io.ErrUnexpectedEOF)
}

// KeepsVersions implements storage.Versioner.
func (b *s3) KeepsVersions(ctx context.Context, probe string) (bool, error) {
	var setting minio.BucketVersioningConfiguration
	err := b.do(ctx, func() (err error) {
		setting, err = b.client.GetBucketVersioning(ctx, b.name)
		return err
	})
	if err != nil {
		return b.probeVersioning(ctx, probe)
	}
	// A bucket whose versioning is suspended still has the versions from before.
	return setting.Status != "", nil
}

// probeVersioning needs only the rights to write and to delete, which every backup has. A versioned
// bucket answers a deletion with a delete marker. The id in the answer to an upload says less: a
// suspended bucket gives none, and some servers give one although they keep no versions.
func (b *s3) probeVersioning(ctx context.Context, key string) (bool, error) {
	var stored minio.UploadInfo
	putErr := b.do(ctx, func() (err error) {
		core, content := minio.Core{Client: b.client}, []byte("?")
		body := bytes.NewReader(content)
		stored, err = core.PutObject(ctx, b.name, b.prefix+key, body, 1, md5Of(content), "", putOptions)
		return err
	})

	var deleted minio.RemoveObjectResult
	deleteErr := b.do(ctx, func() error {
		objects := slices.Values([]minio.ObjectInfo{{Key: b.prefix + key}})
		results, err := b.client.RemoveObjectsWithIter(ctx, b.name, objects, minio.RemoveObjectsOptions{})
		if err != nil {
			return err
		}
		for deleted = range results {
			return deleted.Err
		}
		return errors.New("S3 has not deleted the object")
	})
	switch {
	case deleted.DeleteMarker:
		return true, nil
	case putErr != nil:
		// Some servers add no marker for an object that has never existed.
		return false, explain(putErr)
	case deleteErr != nil:
		// The server may lack the bulk request, and the client hides the answer to any other.
		return stored.VersionID != "", b.Delete(ctx, []string{key})
	}
	return false, nil
}

// NoncurrentVersions implements storage.Versioner.
func (b *s3) NoncurrentVersions(ctx context.Context, folder string) iter.Seq2[storage.Version, error] {
	return func(yield func(storage.Version, error) bool) {
		options := minio.ListObjectsOptions{Prefix: b.prefix + folder, Recursive: true, WithVersions: true}
		// A key's versions are listed from the newest on, so each has ended when the last began.
		var newer minio.ObjectInfo
		err := b.do(ctx, func() error {
			for o := range b.client.ListObjectsIter(ctx, b.name, options) {
				if o.Err != nil {
					return o.Err
				}
				v := storage.Version{Key: strings.TrimPrefix(o.Key, b.prefix), ID: o.VersionID, Size: o.Size}
				if newer.Key == o.Key {
					v.Since = newer.LastModified
				}
				newer = o
				if !o.IsLatest && !o.IsDeleteMarker && !yield(v, nil) {
					return errListingStopped
				}
			}
			return ctx.Err() // The client ends a canceled listing without an error.
		})
		if err != nil && !errors.Is(err, errListingStopped) {
			yield(storage.Version{}, explain(err))
		}
	}
}

var errListingStopped = errors.New("the caller has stopped the listing")

// ReadVersion implements storage.Versioner.
func (b *s3) ReadVersion(ctx context.Context, v storage.Version, offset, length int64) ([]byte, error) {
	options := minio.GetObjectOptions{VersionID: v.ID}
	if err := options.SetRange(offset, offset+length-1); err != nil {
		return nil, err
	}
	content := make([]byte, length)
	err := b.do(ctx, func() error {
		body, _, _, err := minio.Core{Client: b.client}.GetObject(ctx, b.name, b.prefix+v.Key, options)
		if err != nil {
			return err
		}
		defer body.Close()
		_, err = io.ReadFull(body, content)
		return err
	})
	return content, explain(err)
}

// NoncurrentDays implements storage.Versioner.
func (b *s3) NoncurrentDays(ctx context.Context, folder string) (least int, _ error) {
	rules, err := b.lifecycleRules(ctx)
	for _, r := range rules {
		if days := r.noncurrentDays(b.prefix + folder); days > 0 && (least == 0 || days < least) {
			least = days
		}
	}
	return least, err
}
