// Package s3test runs an in-memory S3 server for tests. The server works normally ("is healthy")
// until a test passes a Fault to Server.Fail. The Fault then handles every request. The server does
// not check the signatures of requests.
package s3test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"
	"github.com/minio/minio-go/v7"

	"flotilla/internal/testutil/simtcp"
	"flotilla/server/backup/bucket"
)

// Bucket is the name of the server's bucket. ID and Secret are the access key in the credentials
// file that Server.Location names.
const (
	Bucket = "backups"
	ID     = "TESTKEYID"
	Secret = "test/secret+key"
)

// Server is an S3 server with a single bucket.
type Server struct {
	// Location is what a client needs to use the server: the URL of a prefix in the bucket, the
	// endpoint, and a credentials file.
	Location bucket.Location
	fault    atomic.Pointer[Fault]
}

// Fault handles a request in the server's place. It may pass the request on to healthy, the
// server's normal handler.
type Fault func(w http.ResponseWriter, r *http.Request, healthy http.Handler)

// Start returns a server on loopback that runs until the test ends.
func Start(t testing.TB) *Server {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return serve(t, l)
}

// Simulate is like Start, but for a test that runs in simulated time (a synctest bubble). Until the
// test ends, every new S3 client of the process dials a simulated network, so the test must not run
// in parallel with others.
func Simulate(t testing.TB) *Server {
	t.Helper()
	network := simtcp.NewNetwork(time.Millisecond)
	usual := minio.DefaultTransport
	l, err := network.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { minio.DefaultTransport = usual })
	minio.DefaultTransport = func(secure bool) (*http.Transport, error) {
		transport, err := usual(secure)
		if err == nil {
			transport.DialContext = func(ctx context.Context, _, addr string) (net.Conn, error) {
				return network.Dial(ctx, addr)
			}
		}
		return transport, err
	}
	return serve(t, l)
}

func serve(t testing.TB, l net.Listener) *Server {
	t.Helper()
	backend := s3mem.New()
	file := filepath.Join(t.TempDir(), "credentials")
	if err := backend.CreateBucket(Bucket); err != nil {
		t.Fatal(err)
	}

	err := os.WriteFile(
		file,
		[]byte("[default]\naws_access_key_id = "+ID+"\naws_secret_access_key = "+Secret+"\n"),
		0o600,
	)
	if err != nil {
		t.Fatal(err)
	}

	s, healthy := new(Server), gofakes3.New(backend).Server()
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if fault := s.fault.Load(); fault != nil && *fault != nil {
			(*fault)(w, r, healthy)
		} else {
			healthy.ServeHTTP(w, r)
		}
	})
	server := &httptest.Server{Listener: l, Config: &http.Server{Handler: handler}}
	server.Start()
	t.Cleanup(func() {
		s.Fail(nil)
		server.CloseClientConnections() // this ends the requests that hang
		server.Close()
	})
	s.Location = bucket.Location{
		URL:         "s3://" + Bucket + "/prefix",
		Endpoint:    server.URL,
		Region:      "us-east-1",
		Credentials: file,
	}
	return s
}

// Fail makes f handle all further requests. If f is nil, the server is healthy again.
func (s *Server) Fail(f Fault) { s.fault.Store(&f) }

// These faults are the errors of a server that is busy, of one that has no space, and of one that
// does not accept the key.
var (
	Unavailable = Refuse(http.StatusServiceUnavailable, "ServiceUnavailable")
	Full        = Refuse(http.StatusInsufficientStorage, "InsufficientStorage")
	Denied      = Refuse(http.StatusForbidden, "AccessDenied")
)

// Refuse returns a Fault that answers with an S3 error of the given HTTP status and code.
func Refuse(status int, code string) Fault {
	return Answer(status, fmt.Sprintf("<Error><Code>%s</Code><Message>a fault of the test</Message></Error>", code))
}

// Answer returns a Fault that answers with the given HTTP status and body.
func Answer(status int, body string) Fault {
	return func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		// Read the whole request first, or the client may see a broken connection instead of
		// the answer.
		_, _ = io.Copy(io.Discard, r.Body)
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body)
	}
}

// Hang is the Fault that gives no answer until the client gives up, even if the server is healthy
// again by then.
func Hang(_ http.ResponseWriter, r *http.Request, _ http.Handler) {
	_, _ = io.Copy(io.Discard, r.Body) // only then does the server notice that the client has left
	<-r.Context().Done()
}

// Cut is the Fault that closes the connection without an answer.
func Cut(http.ResponseWriter, *http.Request, http.Handler) { panic(http.ErrAbortHandler) }

// LoseAnswer is the Fault that carries out a request, and then cuts the connection.
func LoseAnswer(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
	healthy.ServeHTTP(httptest.NewRecorder(), r)
	Cut(w, r, healthy)
}

// If returns a Fault that applies f to the requests that match, and serves all others normally.
func (f Fault) If(matches func(*http.Request) bool) Fault {
	return func(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
		if matches(r) {
			f(w, r, healthy)
		} else {
			healthy.ServeHTTP(w, r)
		}
	}
}

// Times returns a Fault that applies f to the first n requests, and serves later ones normally.
func (f Fault) Times(n int64) Fault {
	var seen atomic.Int64
	return f.If(func(*http.Request) bool { return seen.Add(1) <= n })
}
