package bucket

import (
	"context"
	"net"
	"time"

	"github.com/minio/minio-go/v7"
)

// Tries is how often a request is made.
const Tries = tries

// SetPartBytes changes the size of parts, if b has any.
func SetPartBytes(b Bucket, n int64) {
	if b, ok := b.(*s3); ok {
		b.partBytes = n
	}
}

func SetAbortTimeout(b Bucket, d time.Duration) { b.(*s3).abortTimeout = d }

// TrustedCAs returns the CAs that are trusted on a system with the given ones.
var TrustedCAs = trustedCAs

// DialOnly sends all requests of b to addr, whatever host they name.
func DialOnly(b Bucket, addr string) {
	t := b.(*s3).transport.current.Load()
	t.Proxy = nil
	t.DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, addr)
	}
}

func ClientOf(b Bucket) *minio.Client { return b.(*s3).client }
