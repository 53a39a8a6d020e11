package bucket

import (
	"bytes"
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

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"
)

const (
	amazon = "https://s3.amazonaws.com"
	// partBytes is the size of the parts of a large object, and the memory that its upload takes. S3 allows 10,000 parts, so an object
	// may have 312 GiB.
	partBytes = 32 << 20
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
}

// counted counts the requests that pass it.
type counted struct {
	http.RoundTripper
	requests *atomic.Int64
}

// RoundTrip implements http.RoundTripper.
func (c counted) RoundTrip(r *http.Request) (*http.Response, error) {
	c.requests.Add(1)
	return c.RoundTripper.RoundTrip(r)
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
	client, err := minio.New(endpoint.Host, &minio.Options{
		Creds: keys, Secure: secure, Region: l.Region, MaxRetries: tries, Transport: counted{transport, requests},
	})
	if err != nil {
		return nil, fmt.Errorf("the endpoint: %w", err)
	}
	return &s3{client, transport, name, prefix}, nil
}

// explain gives the server's code with its message, because many servers leave that empty.
func explain(err error) error {
	switch r := minio.ToErrorResponse(err); {
	case r.Code == "NoSuchKey":
		return ErrMissing
	case r.Code != "":
		return fmt.Errorf("S3 answers %s (%d): %w", r.Code, r.StatusCode, err)
	}
	return err
}

// strict hides an io.ErrUnexpectedEOF of its reader, which the client would take for the end of the object.
type strict struct{ io.Reader }

// Read implements io.Reader.
func (s strict) Read(b []byte) (int, error) {
	n, err := s.Reader.Read(b)
	if errors.Is(err, io.ErrUnexpectedEOF) {
		err = errors.New(err.Error())
	}
	return n, err
}

// Put needs one request unless the object has more than partBytes. Each request carries an MD5, which the server checks, and which
// buckets with object lock demand. If an upload in parts fails, the client aborts it.
func (b *s3) Put(ctx context.Context, key string, r io.Reader) error {
	r = strict{r}
	var head bytes.Buffer
	size, err := head.ReadFrom(io.LimitReader(r, partBytes))
	if err != nil {
		return err
	}
	var body io.Reader = bytes.NewReader(head.Bytes())
	if size == partBytes {
		body, size = io.MultiReader(body, r), -1
	}
	_, err = b.client.PutObject(ctx, b.name, b.prefix+key, body, size, minio.PutObjectOptions{
		PartSize: partBytes, SendContentMd5: true, DisableContentSha256: true, ContentType: "application/octet-stream",
	})
	return explain(err)
}

func (b *s3) Get(ctx context.Context, key string, offset, length int64) (io.ReadCloser, error) {
	var o minio.GetObjectOptions
	if err := o.SetRange(offset, offset+length-1); err != nil {
		return nil, err
	}
	body, _, _, err := minio.Core{Client: b.client}.GetObject(ctx, b.name, b.prefix+key, o)
	return body, explain(err)
}

func (b *s3) List(ctx context.Context, folder string) iter.Seq2[Object, error] {
	return func(yield func(Object, error) bool) {
		for o := range b.client.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: b.prefix + folder, Recursive: true}) {
			if o.Err != nil {
				yield(Object{}, explain(o.Err))
				return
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
		for i, key := range some {
			objects[i].Key = b.prefix + key
		}
		results, err := b.client.RemoveObjectsWithIter(ctx, b.name, slices.Values(objects), minio.RemoveObjectsOptions{})
		if err != nil {
			return explain(err)
		}
		for r := range results {
			if failure := explain(r.Err); failure != nil && failure != ErrMissing {
				err = cmp.Or(err, failure)
			}
		}
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
	}
	return nil
}

func (b *s3) Close() { b.transport.CloseIdleConnections() }
