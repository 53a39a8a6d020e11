// Package bucket stores named objects in a directory or in an S3-compatible bucket. It is where
// package backup ships to.
//
// An object appears whole or not at all, and is durable when Put returns. Keys are paths with
// slashes, and no key is the folder of another.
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

// ErrMissing says that there is no object with a key.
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
	// Put stores all of r under key. If r fails, nothing is stored. After another error the object
	// may be there, whole.
	Put(ctx context.Context, key string, r io.Reader) error
	// Get returns length > 0 bytes of an object from offset on. If the object ends earlier, so does
	// the reader.
	Get(ctx context.Context, key string, offset, length int64) (io.ReadCloser, error)
	// List yields the objects below a folder, whose name ends with a slash. Those of one folder
	// come one after the other. If the listing is incomplete, its last element is an error.
	// Given the key of an object, it yields that object if it exists, and perhaps others whose keys
	// begin alike.
	List(ctx context.Context, folder string) iter.Seq2[Object, error]
	// Delete removes objects. It is not an error if they are gone already.
	Delete(ctx context.Context, keys []string) error
	// Close frees idle connections.
	Close()
}

// readCloser reads a part of what it closes.
type readCloser struct {
	io.Reader
	io.Closer
}

// Location says where a bucket is, and how to authenticate.
type Location struct {
	// URL is an absolute directory, or s3://BUCKET/PREFIX. The other fields are for S3.
	URL string
	// Endpoint is the server's URL. The default is Amazon's. Without a Region, the server is asked
	// for it.
	Endpoint, Region string
	// Credentials is the path of a file with a key, or Metadata. If it is empty, the key is in the
	// environment.
	Credentials string
}

// Metadata is the Location.Credentials that lets a cloud's metadata service supply the key. Nothing
// else makes this package ask one.
const Metadata = "metadata"

// IsS3 reports whether url names a bucket of S3.
func IsS3(url string) bool { return strings.HasPrefix(strings.ToLower(url), "s3://") }

// Open returns the bucket at l, and makes no request yet. It adds each request to requests, which
// may be nil.
func Open(l Location, requests *atomic.Int64) (Bucket, error) {
	return OpenWithNames(l, requests, dnscache.NewBucketCache())
}

// OpenWithNames is Open for a node, which keeps the addresses of the bucket's servers in names.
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
		return nil, errors.New("the place is neither an absolute directory nor s3://BUCKET/PREFIX")
	case !filepath.IsAbs(l.URL):
		return nil, fmt.Errorf("%.200q is neither an absolute directory nor s3://BUCKET/PREFIX", l.URL)
	case l.Endpoint != "" || l.Region != "" || l.Credentials != "":
		return nil, errors.New("a directory needs no endpoint, region or credentials")
	}
	return directory{filepath.Clean(l.URL), requests}, nil
}
