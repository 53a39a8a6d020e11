package rig

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"flotilla/integration/internal/testbed"
)

// APIServer is a kube-apiserver that a test runs on loopback, with flotilla or etcd as its store.
type APIServer struct {
	Process *testbed.Process
	// URL is the server's address. Token is the bearer token of an administrator. CAFile holds the
	// self-signed certificate with which clients verify the server.
	URL, Token, CAFile string

	// port keeps the server's address reserved until Close.
	port   io.Closer
	client http.Client
}

// StartAPIServer runs $APISERVER_BIN with its files in dir, and waits until it is ready. flags must
// include --etcd-servers.
func StartAPIServer(ctx context.Context, dir string, flags ...string) (*APIServer, error) {
	bin := os.Getenv("APISERVER_BIN")
	if bin == "" {
		return nil, errors.New("APISERVER_BIN is not set: run scripts/kubernetes.sh")
	}

	// The server does not start without a key for signing the tokens of service accounts.
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return nil, err
	}

	// The file of tokens has one line: token, user name, user id and group.
	token := rand.Text()
	tokens := filepath.Join(dir, "tokens.csv")
	signer := filepath.Join(dir, "signer.key")
	keyPEM := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})
	err = errors.Join(
		os.WriteFile(tokens, []byte(token+",admin,1,system:masters\n"), 0o600),
		os.WriteFile(signer, keyPEM, 0o600),
	)
	if err != nil {
		return nil, err
	}

	addr, held, err := testbed.ReservePort("tcp")
	if err != nil {
		return nil, err
	}

	host, port, _ := net.SplitHostPort(addr)
	s := &APIServer{
		URL:    "https://" + addr,
		Token:  token,
		CAFile: filepath.Join(dir, "apiserver.crt"),
		port:   held,
	}
	s.Process, err = testbed.StartProcess(bin, filepath.Join(dir, "log"), append([]string{
		"--bind-address=" + host,
		"--advertise-address=" + host,
		"--secure-port=" + port,
		"--endpoint-reconciler-type=none",
		"--cert-dir=" + dir,
		"--token-auth-file=" + tokens,
		"--authorization-mode=RBAC",
		"--service-account-issuer=" + s.URL,
		"--service-account-key-file=" + signer,
		"--service-account-signing-key-file=" + signer,
	}, flags...)...)
	if err != nil {
		return nil, errors.Join(err, held.Close())
	}

	if err := Eventually(ctx, s.ready); err != nil {
		return nil, errors.Join(fmt.Errorf("start kube-apiserver in %s: %w", dir, err), s.Close())
	}
	return s, nil
}

// ready returns nil if the server is ready. It reads the server's certificate at each call, because
// the server writes that file while it starts.
func (s *APIServer) ready(ctx context.Context) error {
	ca, err := os.ReadFile(s.CAFile)
	if err != nil {
		return err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	s.client.CloseIdleConnections()
	s.client.Transport = &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: true}
	return s.Send(ctx, http.MethodGet, "/readyz", "")
}

// Send makes a request with a JSON body, and discards the answer. The body of a PATCH request must
// be what Kubernetes calls a strategic merge patch.
func (s *APIServer) Send(ctx context.Context, method, path, body string) error {
	contentType := "application/json"
	if method == http.MethodPatch {
		contentType = "application/strategic-merge-patch+json"
	}
	answer, err := s.Request(ctx, method, path, contentType, body)
	if err != nil {
		return err
	}
	defer answer.Close()
	_, err = io.Copy(io.Discard, answer)
	return err
}

// ErrConflict is wrapped by the error of a request that got the status 409, such as the creation of
// an object that exists.
var ErrConflict = errors.New("409 Conflict")

// Request makes a request as the administrator, and returns the body of the answer. The caller
// closes it.
func (s *APIServer) Request(ctx context.Context, method, path, contentType, body string) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, method, s.URL+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}

	request.Header.Set("Authorization", "Bearer "+s.Token)
	request.Header.Set("Content-Type", contentType)
	r, err := s.client.Do(request)
	if err != nil {
		return nil, err
	}
	if r.StatusCode < http.StatusMultipleChoices {
		return r.Body, nil
	}
	defer r.Body.Close()

	refusal := errors.New(r.Status)
	if r.StatusCode == http.StatusConflict {
		refusal = ErrConflict
	}
	answer, _ := io.ReadAll(r.Body) // The body only explains the status.
	return nil, fmt.Errorf("%s %s: %w: %s", method, path, refusal, answer)
}

// Close kills the server.
func (s *APIServer) Close() error { return errors.Join(s.Process.Kill(), s.port.Close()) }
