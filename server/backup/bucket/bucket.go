// Package bucket stores named objects in a directory or in an S3-compatible bucket. Package backup
// uses it to store its backups.
//
// An object appears whole or not at all, and is durable when Put returns. An object's key is a path
// with slashes. A key must not also be the folder of another key: "a/b" and "a/b/c" cannot
// both exist.
package bucket

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"path/filepath"
	"strings"
	"sync/atomic"

	"flotilla/internal/sys/dnscache"
)

// ErrMissing means that no object has the requested key.
var ErrMissing = errors.New("there is no such object")

// ErrLocation is wrapped by every error of Open.
var ErrLocation = errors.New("the backup cannot be opened")

// Object is an entry of a listing.
type Object struct {
	Key  string
	Size int64
}

// Bucket holds objects. It is safe for concurrent use.
type Bucket interface {
	// Put stores all of r under key. If reading from r fails, nothing is stored. After any other
	// error the object may or may not exist, but it is never partial.
	Put(ctx context.Context, key string, r io.Reader) error
	// Get returns a reader of length bytes of an object, beginning at offset. length must be
	// positive. If the object is too short, the reader returns fewer bytes.
	Get(ctx context.Context, key string, offset, length int64) (io.ReadCloser, error)
	// List yields the objects below folder, which ends with a slash. The objects below one
	// subfolder, at any depth, are yielded consecutively. If the listing is incomplete, its last
	// element is an error.
	//
	// folder may also be the key of an object. List then yields that object if it exists, and
	// perhaps others whose keys begin with that key.
	List(ctx context.Context, folder string) iter.Seq2[Object, error]
	// Delete removes objects. It is not an error if they are gone already.
	Delete(ctx context.Context, keys []string) error
	// Close frees idle connections.
	Close()
}

// readCloser combines a Reader with the Closer of the file or response body that it reads from.
type readCloser struct {
	io.Reader
	io.Closer
}

// Location says where a bucket is, and how to authenticate.
type Location struct {
	// URL is an absolute directory, or s3://BUCKET/PREFIX. The other fields are for S3.
	URL string
	// Endpoint is the URL of the S3 server, by default Amazon's. If Region is empty, the server is
	// asked for the bucket's region.
	Endpoint, Region string
	// Credentials says where the S3 access key comes from. It is the path of a file, or the
	// constant Metadata. If it is empty, the access key is read from environment variables.
	Credentials string
}

// Metadata is the value of Location.Credentials that takes the access key from the cloud's metadata
// service. With any other value, this package never contacts that service.
const Metadata = "metadata"

// IsS3 reports whether url names a bucket of S3.
func IsS3(url string) bool { return strings.HasPrefix(strings.ToLower(url), "s3://") }

// Open returns the bucket at l, and makes no request yet. The bucket counts its later requests in
// requests, which may be nil.
func Open(l Location, requests *atomic.Int64) (Bucket, error) {
	return OpenWithNames(l, requests, dnscache.NewBucketCache())
}

// OpenWithNames is like Open, but caches the addresses of the S3 servers in the given DNS cache,
// names. A node passes its own cache.
func OpenWithNames(l Location, requests *atomic.Int64, names *dnscache.Cache) (Bucket, error) {
	b, err := open(l, cmp.Or(requests, new(atomic.Int64)), names)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrLocation, err)
	}
	return b, nil
}

func open(l Location, requests *atomic.Int64, names *dnscache.Cache) (Bucket, error) {
	switch {
	case IsS3(l.URL):
		return openS3(l, requests, names)
	case !filepath.IsAbs(l.URL) && strings.Contains(l.URL, "@"):
		// Do not quote the URL: a password may precede the @.
		return nil, errors.New("the backup location is neither an absolute directory nor s3://BUCKET/PREFIX")
	case !filepath.IsAbs(l.URL):
		return nil, fmt.Errorf("%.200q is neither an absolute directory nor s3://BUCKET/PREFIX", l.URL)
	case l.Endpoint != "" || l.Region != "" || l.Credentials != "":
		return nil, errors.New("a directory needs no endpoint, region or credentials")
	}
	return directory{filepath.Clean(l.URL), requests}, nil
}
