package bucket

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"sync/atomic"
)

// maxPageBytes bounds a page of a listing, which has 1,000 keys of at most 1 KiB.
const maxPageBytes = 16 << 20

// proxyFor follows HTTPS_PROXY, HTTP_PROXY and NO_PROXY, but not for a link-local address. A metadata service has one, and the proxy would
// see its key or fetch that of another machine.
func proxyFor(r *http.Request) (*url.URL, error) {
	if host, err := netip.ParseAddr(r.URL.Hostname()); err == nil && host.IsLinkLocalUnicast() {
		return nil, nil
	}
	return http.ProxyFromEnvironment(r)
}

// checked counts the requests that pass it, and checks the pages of listings. The client takes any XML or HTML for an empty last page.
type checked struct {
	http.RoundTripper
	requests *atomic.Int64
}

// RoundTrip implements http.RoundTripper.
func (c checked) RoundTrip(r *http.Request) (*http.Response, error) {
	c.requests.Add(1)
	answer, err := c.RoundTripper.RoundTrip(r)
	if err != nil || answer.StatusCode != http.StatusOK || !r.URL.Query().Has("list-type") {
		return answer, err
	}
	defer answer.Body.Close()
	page, err := io.ReadAll(io.LimitReader(answer.Body, maxPageBytes))
	if err != nil {
		return nil, err
	}
	if !bytes.Contains(page, []byte("IsTruncated>")) {
		return nil, errors.New("the endpoint's answer is no listing of S3")
	}
	answer.Body = io.NopCloser(bytes.NewReader(page))
	return answer, nil
}
