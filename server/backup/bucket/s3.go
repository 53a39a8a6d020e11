package bucket

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"
)

const (
	amazon = "https://s3.amazonaws.com"
	// tries is how often a request is made that fails for a reason that may pass. Callers try again later themselves.
	tries = 4
	// deletesAtOnce is the most that S3 deletes in one request.
	deletesAtOnce = 1000
)

// s3 is a Bucket at an S3-compatible server.
type s3 struct {
	client       *minio.Client
	transport    *http.Transport
	name, prefix string
	// These are the constants of the same names, except in tests.
	partBytes     int64
	abortPatience time.Duration
}

func openS3(l Location, requests *atomic.Int64) (Bucket, error) {
	name, prefix, _ := strings.Cut(l.URL[len("s3://"):], "/")
	if err := s3utils.CheckValidBucketName(name); err != nil {
		return nil, fmt.Errorf("the name of the bucket: %w", err)
	}
	if prefix = strings.Trim(prefix, "/"); prefix != "" {
		prefix += "/"
	}
	endpoint, err := url.Parse(cmp.Or(l.Endpoint, amazon))
	if err != nil || endpoint.Scheme != "https" && endpoint.Scheme != "http" || endpoint.User != nil || strings.Trim(endpoint.Path, "/") != "" {
		return nil, errors.New("the endpoint must be a URL like https://HOST:PORT, without a path, a user or a password") // it may hold one
	}
	keys, err := credentialsOf(l.Credentials)
	if err != nil {
		return nil, err
	}
	secure := endpoint.Scheme == "https"
	transport, err := minio.DefaultTransport(secure)
	if err != nil {
		return nil, err
	}
	transport.Proxy = proxyFor
	client, err := minio.New(endpoint.Host, &minio.Options{
		Creds: keys, Secure: secure, Region: l.Region, MaxRetries: tries, Transport: checked{transport, requests},
	})
	if err != nil {
		return nil, fmt.Errorf("the endpoint: %w", err)
	}
	// By default the client replaces a host of Amazon's by its twin for IPv6, which firewalls and private endpoints do not know.
	client.SetS3EnableDualstack(strings.Contains(endpoint.Host, ".dualstack."))
	return &s3{client, transport, name, prefix, partBytes, abortPatience}, nil
}

// explain gives the server's code with its message, because many servers leave that empty.
func explain(err error) error {
	if r := minio.ToErrorResponse(err); madeUp(r) {
		return errors.New("the endpoint answers 404, but not as S3 does: is it a proxy, or another server?")
	} else if r.Code != "" {
		return fmt.Errorf("S3 answers %s (%d): %w", r.Code, cmp.Or(r.StatusCode, http.StatusOK), err)
	}
	return err
}

// madeUp reports whether the client has guessed that a key or a bucket is missing. It does so for any 404, such as that of a proxy whose
// server is down.
func madeUp(r minio.ErrorResponse) bool {
	return r.StatusCode == http.StatusNotFound && r.XMLName.Local == ""
}

func (b *s3) Get(ctx context.Context, key string, offset, length int64) (io.ReadCloser, error) {
	var o minio.GetObjectOptions
	if err := o.SetRange(offset, offset+length-1); err != nil {
		return nil, err
	}
	body, _, header, err := minio.Core{Client: b.client}.GetObject(ctx, b.name, b.prefix+key, o)
	switch r := minio.ToErrorResponse(err); {
	case r.Code == minio.NoSuchKey && !madeUp(r):
		return nil, ErrMissing
	case r.StatusCode == http.StatusRequestedRangeNotSatisfiable: // the object ends before offset
		return http.NoBody, nil
	case err != nil:
		return nil, explain(err)
	case offset > 0 && !strings.HasPrefix(header.Get("Content-Range"), fmt.Sprintf("bytes %d-", offset)): // HTTP allows that
		_ = body.Close() // it was only read
		return nil, errors.New("the endpoint ignores the range of a request")
	}
	return readCloser{io.LimitReader(body, length), body}, nil
}

func (b *s3) List(ctx context.Context, folder string) iter.Seq2[Object, error] {
	return func(yield func(Object, error) bool) {
		var first string
		for o := range b.client.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: b.prefix + folder, Recursive: true, FetchOwner: new(false)}) {
			if o.Err == nil && o.Key == first { // it would never end
				o.Err = errors.New("the endpoint repeats the first page of a listing")
			}
			if o.Err != nil {
				yield(Object{}, explain(o.Err))
				return
			}
			first = cmp.Or(first, o.Key)
			if strings.HasSuffix(o.Key, "/") { // consoles and tools that copy make such objects for folders
				continue
			}
			if !yield(Object{strings.TrimPrefix(o.Key, b.prefix), o.Size}, nil) {
				return
			}
		}
		if err := ctx.Err(); err != nil { // the client ends a listing silently then
			yield(Object{}, err)
		}
	}
}

// Delete looks at the result for each key, because S3 answers 200 even if it has deleted none.
func (b *s3) Delete(ctx context.Context, keys []string) error {
	for some := range slices.Chunk(keys, deletesAtOnce) {
		objects := make([]minio.ObjectInfo, len(some))
		left := map[string]bool{} // the client drops some errors, so each key needs a result
		for i, key := range some {
			objects[i].Key = b.prefix + key
			left[objects[i].Key] = true
		}
		results, err := b.client.RemoveObjectsWithIter(ctx, b.name, slices.Values(objects), minio.RemoveObjectsOptions{})
		if err != nil {
			return explain(err)
		}
		for r := range results {
			delete(left, r.ObjectName)
			if failure := minio.ToErrorResponse(r.Err); failure.Code != minio.NoSuchKey || madeUp(failure) {
				err = cmp.Or(err, explain(r.Err))
			}
		}
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		} else if len(left) > 0 {
			return fmt.Errorf("S3 has not deleted %d of %d objects", len(left), len(some))
		}
	}
	return nil
}

func (b *s3) Close() { b.transport.CloseIdleConnections() }
