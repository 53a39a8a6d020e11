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
	// tries is how often a request is made that fails for a reason that may be transient. Callers
	// try again later themselves.
	tries = 4
)

// s3 is a Bucket at an S3-compatible server.
type s3 struct {
	client       *minio.Client
	transport    *transport
	addressing   *addressing
	pacer        *pacer
	name, prefix string
	// These are the constants of the same names, except in tests.
	partBytes    int64
	abortTimeout time.Duration
}

func openS3(l Location, requests *atomic.Int64, names *dnscache.Cache) (Bucket, error) {
	name, prefix, _ := strings.Cut(l.URL[len("s3://"):], "/")
	if err := s3utils.CheckValidBucketName(name); err != nil {
		return nil, fmt.Errorf("the name of the bucket: %w", err)
	}

	prefix = strings.Trim(prefix, "/")
	if prefix != "" {
		prefix += "/"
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
	// A service account's token is exchanged over TLS.
	transport, err := newTransport(secure || l.Credentials == Metadata, names)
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
	// By default the client replaces a host of Amazon's by its twin for IPv6, which firewalls and
	// private endpoints do not know.
	client.SetS3EnableDualstack(strings.Contains(endpoint.Host, ".dualstack."))
	return &s3{client, transport, addressing, pacer, name, prefix, partBytes, abortTimeout}, nil
}

// isPlainEndpoint reports whether u is an HTTP or HTTPS URL without a user and without a path.
func isPlainEndpoint(u *url.URL) bool {
	isHTTP := u.Scheme == "https" || u.Scheme == "http"
	return isHTTP && u.User == nil && strings.Trim(u.Path, "/") == ""
}

// explain adds the server's error code or advice to an error of the client. Many servers leave the
// message empty.
func explain(err error) error {
	if r := minio.ToErrorResponse(err); isGuessedNotFound(r) {
		return errors.New("the endpoint answers 404, but not as S3 does: is it a proxy, or another server?")
	} else if r.Code != "" {
		return fmt.Errorf("S3 answers %s (%d): %w", r.Code, cmp.Or(r.StatusCode, http.StatusOK), err)
	} else if untrusted(err) {
		return fmt.Errorf("%w; if the server has a private CA, set %s to a file with its certificate", err, caBundleEnv)
	}
	return err
}

// isGuessedNotFound reports whether the client has guessed that a key or a bucket is missing. It
// does so for any 404, such as that of a proxy whose server is down.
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
	case r.StatusCode == http.StatusRequestedRangeNotSatisfiable: // the object ends before offset
		return http.NoBody, nil
	case err != nil:
		return nil, explain(err)
	case offset > 0 && !strings.HasPrefix(header.Get("Content-Range"), fmt.Sprintf("bytes %d-", offset)):
		// HTTP allows a server to ignore the range.
		_ = body.Close() // Closing a download cannot lose data.
		return nil, errors.New("the endpoint ignores the range of a request")
	}
	return readCloser{io.LimitReader(body, length), body}, nil
}

func (b *s3) Close() { b.transport.current.Load().CloseIdleConnections() }
