package bucket_test

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/internal/testutil/s3test"
	"flotilla/server/backup/bucket"
)

func start(t *testing.T) (*s3test.Server, bucket.Bucket) {
	s := s3test.Start(t)
	return s, open(t, s.Location)
}

func has(parameter string) func(*http.Request) bool {
	return func(r *http.Request) bool { return r.URL.Query().Has(parameter) }
}

// halve is the fault that cuts the connection in the middle of a body.
func halve(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
	answer := httptest.NewRecorder()
	healthy.ServeHTTP(answer, r)
	w.Header().Set("Last-Modified", answer.Header().Get("Last-Modified"))
	_, _ = w.Write(answer.Body.Bytes()[:answer.Body.Len()/2])
	w.(http.Flusher).Flush()
	s3test.Cut(w, r, healthy)
}

func TestTransientFaultsAreRetried(t *testing.T) {
	s, b := start(t)
	for _, fault := range []s3test.Fault{
		s3test.Unavailable, s3test.Refuse(500, "InternalError"), s3test.Answer(502, "no server"), s3test.Cut,
		s3test.LoseAnswer,
	} {
		for _, name := range []string{"put", "get", "list", "delete"} {
			s.Fail(fault.Times(bucket.Tries - 1))
			must(t, calls[name](t.Context(), b))
		}
	}
}

func TestPersistentFaultsEndAfterTheirTries(t *testing.T) {
	s := s3test.Start(t)
	var requests atomic.Int64
	b, err := bucket.Open(s.Location, &requests)
	must(t, err)
	defer b.Close()

	for _, c := range []struct {
		fault s3test.Fault
		text  string
		tries int64
	}{
		{s3test.Unavailable, "ServiceUnavailable (503)", bucket.Tries},
		{s3test.Denied, "AccessDenied (403)", 1},
		{s3test.Full, "InsufficientStorage (507)", 1},
		{s3test.Refuse(404, "NoSuchBucket"), "NoSuchBucket", 1},
		{s3test.Answer(404, "404 page not found"), "proxy", 1},
	} {
		s.Fail(c.fault)
		for name, call := range calls {
			wantError(t, name, call(t.Context(), b), c.text)
			want := c.tries
			if name == "get" && strings.HasPrefix(c.text, "AccessDenied") {
				want++ // the listing that looks whether the object is missing
			}
			if n := requests.Swap(0); n != want {
				t.Errorf("%s with %s took %d requests, want %d", name, c.text, n, want)
			}
		}
	}
}

func TestRedirectIsNotFollowed(t *testing.T) {
	s, b := start(t)
	other := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		t.Error("another server was asked")
	}))
	defer other.Close()
	s.Fail(func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		http.Redirect(w, r, other.URL, http.StatusTemporaryRedirect)
	})
	for name, call := range calls {
		wantError(t, name, call(t.Context(), b), "307")
	}
}

// With a region, signing a URL makes no request.
func TestNamedHostOfAmazonIsKept(t *testing.T) {
	l := s3test.Start(t).Location
	for _, host := range []string{"s3.eu-west-1.amazonaws.com", "s3.dualstack.eu-west-1.amazonaws.com"} {
		l.Endpoint, l.Region = "https://"+host, "eu-west-1"
		url, err := bucket.ClientOf(open(t, l)).PresignedGetObject(t.Context(), s3test.Bucket, "a", time.Minute, nil)
		if err != nil || url.Host != s3test.Bucket+"."+host {
			t.Errorf("%s became %v, %v", host, url, err)
		}
	}
}

// hangAndCancel returns a context that ends once a request hangs.
func hangAndCancel(t *testing.T) (context.Context, s3test.Fault) {
	ctx, cancel := context.WithCancel(t.Context())
	return ctx, func(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
		cancel()
		s3test.Hang(w, r, healthy)
	}
}

func TestHangingCallEndsWithItsContext(t *testing.T) {
	s, b := start(t)
	for name, call := range calls {
		ctx, hang := hangAndCancel(t)
		s.Fail(hang)
		if err := call(ctx, b); !errors.Is(err, context.Canceled) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestIncompleteListingEndsInAnError(t *testing.T) {
	s, b := start(t)
	put(t, b, manyKeys()...)
	var repeat s3test.Fault = func(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
		r.URL.RawQuery = "list-type=2"
		healthy.ServeHTTP(w, r)
	}
	for name, fault := range map[string]s3test.Fault{
		"503":              s3test.Unavailable,
		"403":              s3test.Denied,
		"cut":              s3test.Cut,
		"half":             halve,
		"first page again": repeat.Times(2),
		"empty":            s3test.Answer(200, ""),
		"error in 200":     s3test.Refuse(200, "InternalError"),
		"web page":         s3test.Answer(200, "<html><body>Sign in</body></html>"),
		"no token":         s3test.Answer(200, "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>"),
	} {
		s.Fail(fault.If(has("continuation-token")))
		if keys, err := list(t.Context(), b, "f/"); len(keys) != 1000 || err == nil {
			t.Errorf("%s: %d keys, %v", name, len(keys), err)
		}
	}

	s.Fail(nil)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var last error
	for _, last = range b.List(ctx, "f/") {
		cancel()
	}
	wantError(t, "a context that ends between pages", last, "canceled")
}

func TestListingSkipsEmptyPagesAndFolders(t *testing.T) {
	s, b := start(t)
	first := s3test.Answer(
		200,
		"<ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken></ListBucketResult>",
	)
	second := s3test.Answer(200, "<ListBucketResult><IsTruncated>false</IsTruncated>"+
		"<Contents><Key>prefix/f/</Key></Contents><Contents><Key>prefix/f/a</Key></Contents></ListBucketResult>")
	s.Fail(func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		second.If(has("continuation-token"))(
			w,
			r,
			http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { first(w, r, nil) }),
		)
	})
	wantKeys(t, b, "f/", "f/a")
}

func TestDeniedObjectIsMissingOnlyIfTheListingLacksIt(t *testing.T) {
	s, b := start(t)
	must(t, b.Put(t.Context(), "folder/there", strings.NewReader("x")))
	isMissing := func(key string) bool {
		_, err := b.Get(t.Context(), key, 0, 1)
		if err == nil {
			t.Fatalf("%s was read", key)
		}
		return errors.Is(err, bucket.ErrMissing)
	}
	s.Fail(func(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
		if r.URL.Query().Has("prefix") {
			healthy.ServeHTTP(w, r)
		} else {
			s3test.Denied(w, r, healthy)
		}
	})
	for key, want := range map[string]bool{"folder/there": false, "folder/the": true, "other/key": true} {
		if isMissing(key) != want {
			t.Errorf("%s is missing: %v", key, !want)
		}
	}

	s.Fail(s3test.Denied)
	if isMissing("other/key") {
		t.Error("an object counts as missing although the listing is denied too")
	}
}

func TestGetReturnsNoOtherBytes(t *testing.T) {
	s, b := start(t)
	put(t, b, "f/abcdef")
	s.Fail(func(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
		r.Header.Del("Range")
		healthy.ServeHTTP(w, r)
	})
	if got, err := get(t.Context(), b, "f/abcdef", 0, 3); got != "f/a" || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
	_, err := get(t.Context(), b, "f/abcdef", 2, 3)
	wantError(t, "an ignored range", err, "range")
	s.Fail(halve)
	_, err = get(t.Context(), b, "f/abcdef", 0, 8)
	wantError(t, "half a body", err, "unexpected EOF")
}

func TestDeleteReadsEachResult(t *testing.T) {
	s, b := start(t)
	for code, want := range map[string]string{
		"AccessDenied":    "AccessDenied",
		"InvalidArgument": "not deleted 1 of 2",
		"NoSuchKey":       "",
	} {
		s.Fail(s3test.Answer(
			200,
			"<DeleteResult><Deleted><Key>prefix/a</Key></Deleted><Error><Key>prefix/b</Key><Code>"+code+
				"</Code></Error></DeleteResult>",
		))
		err := b.Delete(t.Context(), []string{"a", "b"})
		if want == "" {
			must(t, err)
		} else {
			wantError(t, code, err, want)
		}
	}
}

func TestEveryUploadCarriesAnMD5(t *testing.T) {
	s, b := start(t)
	bucket.SetPartBytes(b, 100)
	s.Fail(s3test.Denied.If(func(r *http.Request) bool {
		return r.Method == http.MethodPut && r.Header.Get("Content-MD5") == ""
	}))
	for _, size := range []int{0, 10, 250} {
		must(t, b.Put(t.Context(), "f/a", bytes.NewReader(noise(size))))
	}
}

func secondPart(r *http.Request) bool { return r.URL.Query().Get("partNumber") == "2" }

func completion(r *http.Request) bool { return r.Method == http.MethodPost && has("uploadId")(r) }

func TestPartsAndCompletionAreRetried(t *testing.T) {
	s, b := start(t)
	bucket.SetPartBytes(b, 100)
	for i, fault := range []s3test.Fault{
		s3test.Unavailable.Times(2).If(secondPart),
		s3test.Fault(s3test.LoseAnswer).Times(1).If(secondPart),
		s3test.Refuse(200, "InternalError").Times(1).If(completion),
	} {
		s.Fail(fault)
		content := noise(250 + i)
		must(t, b.Put(t.Context(), "f/a", bytes.NewReader(content)))
		if got, err := get(t.Context(), b, "f/a", 0, 999); got != string(content) {
			t.Errorf("fault %d: got %d other bytes, %v", i, len(got), err)
		}
	}
}

func TestFailedUploadIsAborted(t *testing.T) {
	ending, hang := hangAndCancel(t)
	for name, c := range map[string]struct {
		ctx   context.Context
		fault s3test.Fault
	}{
		"InsufficientStorage": {t.Context(), s3test.Full.If(secondPart)},
		"InternalError":       {t.Context(), s3test.Refuse(200, "InternalError").If(completion)},
		"canceled":            {ending, hang.If(secondPart)},
	} {
		s, b := start(t)
		bucket.SetPartBytes(b, 100)
		s.Fail(c.fault)
		wantError(t, "put", b.Put(c.ctx, "f/a", bytes.NewReader(noise(250))), name)
		wantKeys(t, b, "f/")
		for upload := range bucket.ClientOf(b).ListIncompleteUploads(t.Context(), s3test.Bucket, "", true) {
			t.Errorf("%s: the upload of %q is left, %v", name, upload.Key, upload.Err)
		}
	}
}

func TestHangingAbortTimesOut(t *testing.T) {
	s, b := start(t)
	bucket.SetPartBytes(b, 100)
	bucket.SetAbortTimeout(b, time.Millisecond)
	ctx, hang := hangAndCancel(t)
	s.Fail(hang.If(has("uploadId")))
	wantError(t, "put", b.Put(ctx, "f/a", strings.NewReader(strings.Repeat("x", 250))), "canceled")
}
