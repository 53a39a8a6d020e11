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
	"time"

	"github.com/minio/minio-go/v7"

	"flotilla/internal/sys/dnscache"
	"flotilla/server/backup/internal/storage"
)

// maxPageBytes is the most that is read of one page of a listing. It is ample for S3's pages, which
// have at most 1,000 keys of 1 KiB each.
const maxPageBytes = 16 << 20

// slowListingTimeout is how long the server may take for a page of a listing that passes many
// deleted objects (see storage.PastDeleted). Any other answer must begin within a minute.
const slowListingTimeout = 10 * time.Minute

// maxIdleConnections is how many requests a recovery has under way at most: 16 for each of 32
// keyspaces. With fewer connections to use again, most downloads would pay for a TLS handshake.
const maxIdleConnections = 512

// transport is the http.RoundTripper of the S3 client. When a server's certificate is not trusted,
// it reads the trusted CAs again, and replaces its http.Transport. So a CA that the operator adds
// takes effect at the next request, without a restart.
type transport struct {
	// secure says that the endpoint uses HTTPS.
	secure bool
	// patient is a copy of current that waits for slowListingTimeout.
	current, patient atomic.Pointer[http.Transport]
	names            *dnscache.Cache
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
	next.MaxIdleConns, next.MaxIdleConnsPerHost = maxIdleConnections, maxIdleConnections
	dial := next.DialContext
	next.DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		// Resolve the host through the DNS cache. dnscache.Dial may try several addresses at the
		// same time, and closes the connections that lose that race.
		dialOne := func(ctx context.Context, to *net.UDPAddr) (net.Conn, error) {
			return dial(ctx, network, to.String())
		}
		closeLoser := func(loser net.Conn) { _ = loser.Close() }
		return dnscache.Dial(ctx, t.names, nil, addr, dialOne, closeLoser)
	}
	if t.secure {
		system, _ := x509.SystemCertPool() // nil if the system's CAs cannot be read
		next.TLSClientConfig.RootCAs, err = trustedCAs(cmp.Or(next.TLSClientConfig.RootCAs, system))
		if err != nil {
			return err
		}
	}

	patient := next.Clone()
	patient.ResponseHeaderTimeout = slowListingTimeout
	for _, old := range []*http.Transport{t.current.Swap(next), t.patient.Swap(patient)} {
		if old != nil {
			old.CloseIdleConnections()
		}
	}
	return nil
}

func (t *transport) closeIdleConnections() {
	t.current.Load().CloseIdleConnections()
	t.patient.Load().CloseIdleConnections()
}

// RoundTrip implements http.RoundTripper.
func (t *transport) RoundTrip(r *http.Request) (*http.Response, error) {
	via := t.current.Load()
	if _, pastDeleted := storage.StartOf(r.Context()); pastDeleted {
		via = t.patient.Load()
	}
	resp, err := via.RoundTrip(r)
	if untrusted(err) {
		err = cmp.Or(t.renew(), err)
	}
	return resp, err
}

func untrusted(err error) bool { return errors.As(err, new(*tls.CertificateVerificationError)) }

// proxyFor returns the proxy for r, according to HTTPS_PROXY, HTTP_PROXY and NO_PROXY. It returns
// none for a link-local address, because that is where a cloud's metadata service hands out this
// machine's credentials for S3. A proxy would see the credentials, or would fetch those of its own
// machine instead.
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
	if document, wanted := r.Context().Value(rulesKey{}).(*bytes.Buffer); wanted && err == nil {
		document.Reset() // It may have the answer to an earlier try.
		resp.Body = readCloser{io.TeeReader(io.LimitReader(resp.Body, maxRulesBytes), document), resp.Body}
	}
	// Check only successful listings. S3's request for one has the parameter list-type or versions.
	query := r.URL.Query()
	if err != nil || resp.StatusCode != http.StatusOK || (!query.Has("list-type") && !query.Has("versions")) {
		return resp, err
	}
	defer resp.Body.Close()
	page, err := io.ReadAll(io.LimitReader(resp.Body, maxPageBytes))
	if err != nil {
		return nil, err
	}
	// Every real page has the element IsTruncated.
	// A server that knows no versions may answer with an ordinary listing, which would hide them.
	lacksVersions := query.Has("versions") && bytes.Contains(page, []byte("<Contents>"))
	if !bytes.Contains(page, []byte("IsTruncated>")) || lacksVersions {
		return nil, errors.New("the endpoint's answer is not an S3 listing")
	}
	resp.Body = io.NopCloser(bytes.NewReader(page))
	return resp, nil
}
