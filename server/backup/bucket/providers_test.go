package bucket_test

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/pem"
	"io"
	"log"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/crypto/x509roots/fallback/bundle"

	"flotilla/internal/testutil/s3test"
	"flotilla/server/backup/bucket"
)

// openAs opens the bucket of s as if s had another name. That name is never looked up or dialed.
func openAs(t *testing.T, s *s3test.Server, host string) bucket.Bucket {
	l := s.Location
	l.Endpoint = "http://" + host
	b := open(t, l)
	bucket.DialOnly(b, strings.TrimPrefix(s.Location.Endpoint, "http://"))
	return b
}

// byHost gives the requests with the bucket's name in the host to served, and all others to
// refused.
func byHost(served, refused s3test.Fault) s3test.Fault {
	return func(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
		if !strings.HasPrefix(r.Host, s3test.Bucket+".") {
			refused(w, r, healthy)
			return
		}
		r.URL.Path = "/" + s3test.Bucket + r.URL.Path
		served(w, r, healthy)
	}
}

func pass(w http.ResponseWriter, r *http.Request, healthy http.Handler) { healthy.ServeHTTP(w, r) }

func TestAnyFirstCallLearnsThatTheNameBelongsInTheHost(t *testing.T) {
	s := s3test.Start(t)
	calls := maps.Clone(calls)
	calls["parts"] = func(ctx context.Context, b bucket.Bucket) error {
		bucket.SetPartBytes(b, 100)
		return b.Put(ctx, "f/large", bytes.NewReader(noise(250)))
	}
	for _, region := range []string{"", "us-east-1"} {
		s.Location.Region = region
		for _, name := range []string{"put", "parts", "get", "list", "delete"} {
			b := openAs(t, s, "s3.test")
			s.Fail(byHost(pass, s3test.Refuse(403, "PathStyleDomainForbidden")))
			must(t, calls[name](t.Context(), b))
			s.Fail(byHost(pass, s3test.Denied))
			must(t, calls[name](t.Context(), b))
		}
	}
}

func TestNameGoesIntoTheHostOnlyIfAsked(t *testing.T) {
	s := s3test.Start(t)
	s.Fail(byHost(pass, s3test.Denied))
	wantError(t, "a refusal without a reason", calls["put"](t.Context(), openAs(t, s, "s3.test")), "AccessDenied")
	t.Setenv("AWS_S3_ADDRESSING_STYLE", "virtual")
	put(t, openAs(t, s, "s3.test"), "f/a")
	t.Setenv("AWS_S3_ADDRESSING_STYLE", "path")
	s.Fail(byHost(pass, s3test.Refuse(403, "VirtualHostDomainRequired")))
	wantError(t, "against the operator's word", calls["put"](t.Context(), openAs(t, s, "s3.test")), "VirtualHost")
	t.Setenv("AWS_S3_ADDRESSING_STYLE", "host")
	_, err := bucket.Open(s.Location, nil)
	wantError(t, "an unknown style", err, "auto, virtual or path")
}

func TestDemandForAHostThatDoesNotAnswerIsForgotten(t *testing.T) {
	s := s3test.Start(t)
	b := openAs(t, s, "s3.test")
	s.Fail(byHost(s3test.Cut, s3test.Refuse(403, "VirtualHostDomainRequired").Times(1)))
	wantError(t, "list", calls["list"](t.Context(), b), "backups.s3.test")
	put(t, b, "f/a")
}

// withoutBulk refuses to delete several keys at once, and answers a request for the key "odd" with
// a fault.
func withoutBulk(refusal, odd s3test.Fault) s3test.Fault {
	return func(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
		if strings.HasSuffix(r.URL.Path, "/odd") {
			odd(w, r, healthy)
		} else {
			refusal.If(has("delete"))(w, r, healthy)
		}
	}
}

func TestDeleteNeedsNoBulkRequest(t *testing.T) {
	for status, code := range map[int]string{
		501: "NotImplemented",
		405: "MethodNotAllowed",
		400: "InvalidArgument",
		404: "NoSuchKey",
	} {
		s, b := start(t)
		put(t, b, "f/a", "f/b", "f/c")
		s.Fail(withoutBulk(s3test.Refuse(status, code), s3test.Refuse(404, "NoSuchKey")))
		must(t, b.Delete(t.Context(), []string{"f/a", "f/odd", "f/c"}))
		wantKeys(t, b, "f/", "f/b")
		for want, fault := range map[string]s3test.Fault{
			"AccessDenied": s3test.Denied,
			"proxy":        s3test.Answer(404, "not found"),
		} {
			s.Fail(withoutBulk(s3test.Refuse(status, code), fault))
			wantError(t, code, b.Delete(t.Context(), []string{"f/odd"}), want)
		}
	}
}

func TestKeyThatIsGoneCanBeDeletedAtGoogle(t *testing.T) {
	s := s3test.Start(t)
	s.Fail(byHost(withoutBulk(s3test.Denied, s3test.Refuse(404, "NoSuchKey")), s3test.Denied))
	b := openAs(t, s, "storage.googleapis.com")
	put(t, b, "f/a", "f/b")
	must(t, b.Delete(t.Context(), []string{"f/odd", "f/a"}))
	wantKeys(t, b, "f/", "f/b")
}

func TestPrivateCAIsTrustedOnceItIsInTheBundle(t *testing.T) {
	var served atomic.Int64
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { served.Add(1) }))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()

	l, file := s3test.Start(t).Location, filepath.Join(t.TempDir(), "ca.crt")
	l.Endpoint = server.URL
	t.Setenv("AWS_CA_BUNDLE", file)
	_, err := bucket.Open(l, nil)
	wantError(t, "a missing file", err, "read AWS_CA_BUNDLE")
	must(t, os.WriteFile(file, []byte("text"), 0o600))
	_, err = bucket.Open(l, nil)
	wantError(t, "another file", err, "no certificate")

	must(t, os.WriteFile(file, nil, 0o600))
	early := open(t, l)
	wantError(t, "an unknown authority", calls["put"](t.Context(), early), "certificate")
	if served.Load() != 0 {
		t.Error("a server that is not trusted got a request")
	}

	must(t, os.WriteFile(
		file,
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}),
		0o600,
	))
	put(t, open(t, l), "f/a")
	_ = calls["put"](t.Context(), early) // this one may still fail
	put(t, early, "f/a")
}

func TestPublicCAsAreTrustedOnlyIfTheSystemHasNone(t *testing.T) {
	t.Setenv("AWS_CA_BUNDLE", "")
	var amazon *x509.Certificate
	other := x509.NewCertPool()
	for root := range bundle.Roots() {
		c, err := x509.ParseCertificate(root.Certificate)
		must(t, err)
		if strings.HasPrefix(c.Subject.CommonName, "Amazon Root") {
			amazon = c
		} else {
			other.AddCert(c)
		}
	}

	for system, want := range map[*x509.CertPool]bool{nil: true, x509.NewCertPool(): true, other: false} {
		pool, err := bucket.TrustedCAs(system)
		must(t, err)
		_, err = amazon.Verify(x509.VerifyOptions{Roots: pool, CurrentTime: amazon.NotBefore})
		if (err == nil) != want {
			t.Errorf("want trust in Amazon's authority to be %v, got %v", want, err)
		}
	}
}
