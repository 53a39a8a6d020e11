package bucket

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"flotilla/internal/sys/dnscache"
	"flotilla/server/backup/internal/storage"
)

const (
	amazon = "https://s3.amazonaws.com"
	// tries is the number of attempts that the S3 client makes for a request that fails with a
	// possibly transient error. It can be small, because callers retry later themselves.
	tries = 4
)

// s3 is a Bucket at an S3-compatible server. It uses minio's S3 client, whose HTTP requests pass
// through three layers:
//
//  1. pacer spaces them out if the server asks for fewer requests.
//  2. checkingTransport counts them, and checks the answers to listings.
//  3. transport sends them.
//
// Calls of the client are wrapped in s3.do, which repeats them while the server throttles them.
type s3 struct {
	client    *minio.Client
	transport *transport
	// addressing decides whether requests have the bucket's name in the path or in the host name.
	addressing *addressing
	pacer      *pacer
	// name is the bucket's name. prefix is put before every key, and is empty or ends with a slash.
	name, prefix string
	// partBytes is the size of the parts of a large upload, and abortTimeout is the time limit for
	// aborting a failed upload. They equal the constants of the same names, except in tests.
	partBytes    int64
	abortTimeout time.Duration
	// wantsSlash says that the server has refused to list a prefix that does not end with a slash.
	wantsSlash atomic.Bool
}

// openS3 returns the Bucket at l, whose URL has the form s3://NAME/PREFIX. It counts its HTTP
// requests in requests, and resolves host names through names.
func openS3(l Location, requests *atomic.Int64, names *dnscache.Cache) (Bucket, error) {
	name, prefix := splitS3(l.URL)
	if err := s3utils.CheckValidBucketName(name); err != nil {
		return nil, fmt.Errorf("the name of the bucket: %w", err)
	}

	endpoint, err := url.Parse(cmp.Or(l.Endpoint, amazon))
	if err != nil || !isPlainEndpoint(endpoint) {
		// The error does not quote the endpoint, which may hold a password.
		return nil, errors.New("the endpoint must be a URL like https://HOST:PORT, without a path, a user or a password")
	}

	keys, err := credentialsOf(l.Credentials)
	if err != nil {
		return nil, err
	}

	secure := endpoint.Scheme == "https"
	// The cloud's credentials (Metadata) need TLS even with a plain HTTP endpoint, because a
	// service account's token is exchanged for keys over TLS.
	needsTLS := secure || l.Credentials == Metadata
	transport, err := newTransport(needsTLS, names)
	if err != nil {
		return nil, err
	}

	addressing, err := newAddressing()
	if err != nil {
		return nil, err
	}

	pacer := newPacer(checkingTransport{transport, requests})
	client, err := minio.New(endpoint.Host, &minio.Options{
		Creds:              keys,
		Secure:             secure,
		Region:             l.Region,
		MaxRetries:         tries,
		Transport:          pacer,
		BucketLookupViaURL: addressing.lookup,
	})
	if err != nil {
		return nil, fmt.Errorf("the endpoint: %w", err)
	}
	// By default the client replaces an Amazon host name with its dual-stack (IPv4 and IPv6)
	// variant, which firewalls and private endpoints do not know. Allow that only if the endpoint
	// is such a name already.
	client.SetS3EnableDualstack(strings.Contains(endpoint.Host, ".dualstack."))
	return &s3{
		client:       client,
		transport:    transport,
		addressing:   addressing,
		pacer:        pacer,
		name:         name,
		prefix:       prefix,
		partBytes:    partBytes,
		abortTimeout: abortTimeout,
	}, nil
}

// isPlainEndpoint reports whether u is an HTTP or HTTPS URL without a user and without a path.
func isPlainEndpoint(u *url.URL) bool {
	isHTTP := u.Scheme == "https" || u.Scheme == "http"
	return isHTTP && u.User == nil && strings.Trim(u.Path, "/") == ""
}

// explain makes an error of the S3 client more helpful, by adding advice or the server's error
// code. The code matters because many servers leave the message empty.
func explain(err error) error {
	r := minio.ToErrorResponse(err)
	switch {
	case isGuessedNotFound(r):
		return errors.New("the endpoint answers 404, but not as S3 does: is it a proxy, or another server?")
	case r.Code != "":
		return fmt.Errorf("S3 answers %s (%d): %w", r.Code, cmp.Or(r.StatusCode, http.StatusOK), err)
	case untrusted(err):
		return fmt.Errorf("%w; if the server has a private CA, set %s to a file with its certificate", err, caBundleEnv)
	}
	return err
}

// isGuessedNotFound reports whether r is a 404 without S3's XML error document, which leaves
// XMLName empty. The client reports any 404 as a missing key or bucket, even that of a proxy whose
// server is down.
func isGuessedNotFound(r minio.ErrorResponse) bool {
	return r.StatusCode == http.StatusNotFound && r.XMLName.Local == ""
}

// missing reports whether the server says that it has no such object.
func missing(err error) bool {
	r := minio.ToErrorResponse(err)
	return r.Code == minio.NoSuchKey && !isGuessedNotFound(r)
}

func (b *s3) Get(ctx context.Context, key string, offset, length int64) (io.ReadCloser, error) {
	var o minio.GetObjectOptions
	if err := o.SetRange(offset, offset+length-1); err != nil {
		return nil, err
	}

	var body io.ReadCloser
	var header http.Header
	err := b.do(ctx, func() (err error) {
		body, _, header, err = minio.Core{Client: b.client}.GetObject(ctx, b.name, b.prefix+key, o)
		return err
	})
	switch r := minio.ToErrorResponse(err); {
	case missing(err):
		return nil, ErrMissing
	case isArchived(err):
		return nil, storage.ErrArchived
	case r.Code == minio.AccessDenied && b.listingLacks(ctx, key):
		return nil, ErrMissing
	case r.StatusCode == http.StatusRequestedRangeNotSatisfiable: // the object ends before offset
		return http.NoBody, nil
	case err != nil:
		return nil, explain(err)
	case offset > 0 && !strings.HasPrefix(header.Get("Content-Range"), fmt.Sprintf("bytes %d-", offset)):
		// HTTP allows a server to ignore the range, and to send the object from its start.
		_ = body.Close() // Closing a download cannot lose data.
		return nil, errors.New("the endpoint ignores the range of a request")
	}
	storage.Opened(ctx, key, func() string { return b.stamp(key, header) })
	return readCloser{io.LimitReader(body, length), body}, nil
}

// listingLacks reports whether a complete listing shows that there is no object with that key. Some
// servers deny the download of a missing object, as if the right to list were missing, when that
// right is limited to a prefix.
func (b *s3) listingLacks(ctx context.Context, key string) bool {
	for o, err := range b.List(ctx, key) {
		if err != nil || o.Key == key {
			return false
		}
	}
	return true
}

// stamp returns the stamp of an object (see storage.Stamps), given the header of its download. An
// upload gets a new time from the server. Replication keeps the time, but leads to another bucket
// or server, and marks the object as a replica even if it leads back.
func (b *s3) stamp(key string, header http.Header) string {
	modified := header.Get("Last-Modified")
	if modified == "" {
		return ""
	}
	// The status of an original changes while it is replicated, so only this one value counts.
	isReplica := header.Get("X-Amz-Replication-Status") == "REPLICA"
	return fmt.Sprintf("%s %s/%s%s %s %t", b.client.EndpointURL().Host, b.name, b.prefix, key, modified, isReplica)
}

func (b *s3) Close() { b.transport.closeIdleConnections() }
