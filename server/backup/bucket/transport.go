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

// transport carries the requests. After a server was not trusted it reads the CAs again, so that a
// new one needs no restart.
type transport struct {
	secure  bool
	current atomic.Pointer[http.Transport]
	names   *dnscache.Cache
}

func newTransport(secure bool, names *dnscache.Cache) (*transport, error) {
	t := &transport{secure: secure, names: names}
	return t, t.renew()
}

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
		system, _ := x509.SystemCertPool() // it is nil if the system's cannot be read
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

// proxyFor follows HTTPS_PROXY, HTTP_PROXY and NO_PROXY, but not for a link-local address. A
// metadata service has one, and the proxy would see its key or fetch that of another machine.
func proxyFor(r *http.Request) (*url.URL, error) {
	if host, err := netip.ParseAddr(r.URL.Hostname()); err == nil && host.IsLinkLocalUnicast() {
		return nil, nil
	}
	return http.ProxyFromEnvironment(r)
}

// checkingTransport counts the requests that pass it, and checks the pages of listings. The client
// takes any XML or HTML for an empty last page.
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
	if !bytes.Contains(page, []byte("IsTruncated>")) {
		return nil, errors.New("the endpoint's answer is not an S3 listing")
	}
	resp.Body = io.NopCloser(bytes.NewReader(page))
	return resp, nil
}
