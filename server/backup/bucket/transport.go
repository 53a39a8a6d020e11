package bucket

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"sync/atomic"

	"github.com/minio/minio-go/v7"

	"flotilla/internal/sys/dnscache"
)

// maxPageBytes bounds a page of a listing, which has 1,000 keys of at most 1 KiB.
const maxPageBytes = 16 << 20

// transport carries the S3 client's requests. When a server's certificate is not trusted, it reads
// the trusted CAs again, and replaces its http.Transport. So a CA that the operator adds takes
// effect without a restart.
type transport struct {
	secure  bool
	current atomic.Pointer[http.Transport]
	names   *dnscache.Cache
}

func newTransport(secure bool, names *dnscache.Cache) (*transport, error) {
	t := &transport{secure: secure, names: names}
	return t, t.renew()
}

// renew replaces the current http.Transport with a new one, which has the CAs as they are now.
func (t *transport) renew() error {
	next, err := minio.DefaultTransport(t.secure)
	if err != nil {
		return err
	}

	next.Proxy = proxyFor
	dial := next.DialContext
	next.DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		// Resolve the host through the cache of names. The first function dials one address, and
		// the second closes a surplus connection.
		return dnscache.Dial(ctx, t.names, nil, addr,
			func(ctx context.Context, to *net.UDPAddr) (net.Conn, error) {
				return dial(ctx, network, to.String())
			},
			func(second net.Conn) { _ = second.Close() })
	}
	if t.secure {
		system, _ := x509.SystemCertPool() // nil if the system's CAs cannot be read
		next.TLSClientConfig.RootCAs, err = trustedCAs(cmp.Or(next.TLSClientConfig.RootCAs, system))
		if err != nil {
			return err
		}
	}

	if old := t.current.Swap(next); old != nil {
		old.CloseIdleConnections()
	}
	return nil
}

// RoundTrip implements http.RoundTripper.
func (t *transport) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := t.current.Load().RoundTrip(r)
	if untrusted(err) {
		err = cmp.Or(t.renew(), err)
	}
	return resp, err
}

func untrusted(err error) bool { return errors.As(err, new(*tls.CertificateVerificationError)) }

// proxyFor follows HTTPS_PROXY, HTTP_PROXY and NO_PROXY, but uses no proxy for a link-local
// address. A cloud's metadata service, which hands out this machine's key for S3, has such an
// address. A proxy would see the key, or would fetch the key of its own machine instead.
func proxyFor(r *http.Request) (*url.URL, error) {
	if host, err := netip.ParseAddr(r.URL.Hostname()); err == nil && host.IsLinkLocalUnicast() {
		return nil, nil
	}
	return http.ProxyFromEnvironment(r)
}

// checkingTransport counts the requests that pass it, and checks that the answer to a listing is
// really a page of an S3 listing. The S3 client would take any other XML or HTML, such as a proxy's
// page, for an empty last page.
type checkingTransport struct {
	http.RoundTripper
	requests *atomic.Int64
}

// RoundTrip implements http.RoundTripper.
func (c checkingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	c.requests.Add(1)
	resp, err := c.RoundTripper.RoundTrip(r)
	if err != nil || resp.StatusCode != http.StatusOK || !r.URL.Query().Has("list-type") {
		return resp, err
	}
	defer resp.Body.Close()
	page, err := io.ReadAll(io.LimitReader(resp.Body, maxPageBytes))
	if err != nil {
		return nil, err
	}
	// Every real page has the element IsTruncated.
	if !bytes.Contains(page, []byte("IsTruncated>")) {
		return nil, errors.New("the endpoint's answer is not an S3 listing")
	}
	resp.Body = io.NopCloser(bytes.NewReader(page))
	return resp, nil
}
