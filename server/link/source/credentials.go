package source

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/textutil"
	"flotilla/quictransport/pki"
)

// This file reads the credentials with which a node connects to a source. They are files in a
// directory: a CA, a client certificate with its key, a user with a password, and the name to
// expect in the server's certificate. All are optional. The files are read again while they are in
// use (credentialDir), so they can be renewed without a restart.
//
// These are the accepted names of the files, as flotilla, Kubernetes Secrets, kubeadm, k3s and
// cfssl write them. Of each list, the first that exists is used. Names that mention etcd precede
// ca.crt, because a ca.crt beside them is the CA of Kubernetes.
var (
	caNames = []string{
		"etcd/ca.crt", "etcd-client-ca.crt", "etcd-ca.crt", "etcd-ca.pem", "server-ca.crt", "ca.crt",
		"ca.pem", "cacert.pem",
	}
	pairNames = [][2]string{
		{"client.crt", "client.key"},
		{"tls.crt", "tls.key"},
		{"etcd-client.crt", "etcd-client.key"},
		{"apiserver-etcd-client.crt", "apiserver-etcd-client.key"},
		{"healthcheck-client.crt", "healthcheck-client.key"},
		{"client.pem", "client-key.pem"},
		{"etcd-client.pem", "etcd-client-key.pem"},
		{"cert.pem", "key.pem"},
	}
	userNames     = []string{"user", "username", "user.txt", "username.txt"}
	passwordNames = []string{"password", "password.txt"}
	serverNames   = []string{"server-name", "server-name.txt"}
)

// secrets is the content of a directory of credentials at one time. It is immutable.
type secrets struct {
	digest         [sha256.Size]byte // the hash of the files, to detect a change
	roots          *x509.CertPool    // the trusted CAs; nil stands for the system's
	certificate    *tls.Certificate
	user, password string
	serverName     string
	// acceptAnyServer, if set, is called in place of verifying the server's certificate. It is only
	// for Look, which sends no secret and reads no data.
	acceptAnyServer func()
}

// CheckCredentials reads a directory of credentials, and reports whether it has a CA or a client
// certificate. dir may be "", for no credentials.
func CheckCredentials(dir string) (withTLS bool, err error) {
	s, err := (&credentialDir{path: dir}).current()
	return err == nil && s.wantsTLS(), err
}

// Identity is the content of a directory of credentials, for a caller that makes its own
// connections.
type Identity struct {
	TLS *tls.Config
	// WantsTLS says that the directory has a CA or a client certificate.
	WantsTLS                   bool
	ServerName, User, Password string
}

// ReadIdentity reads a directory of credentials once. dir may be "", for no credentials.
func ReadIdentity(dir string) (Identity, error) {
	s, err := readSecrets(dir, nil)
	if err != nil {
		return Identity{}, err
	}
	return Identity{s.tlsConfig(s.serverName), s.wantsTLS(), s.serverName, s.user, s.password}, nil
}

// PasswordWarning returns a warning if the password would cross the network to these endpoints
// without TLS, and otherwise nothing.
func (id Identity) PasswordWarning(endpoints []string) []string {
	if id.Password == "" {
		return nil
	}
	// an invalid endpoint is reported when it is dialed
	urls, _ := ParseEndpoints(endpoints, id.WantsTLS)
	for _, endpoint := range urls {
		u, err := url.Parse(endpoint)
		if err != nil || u.Scheme != "http" {
			continue
		}
		if host := u.Hostname(); host != "localhost" && !net.ParseIP(host).IsLoopback() {
			return []string{"the password travels to " + u.Host + " in plain text, so the network can read it: " +
				"use https:// if the server has TLS"}
		}
	}
	return nil
}

// PasswordWarning is like Identity.PasswordWarning, for the credentials in dir, which may be "".
func PasswordWarning(endpoints []string, dir string) []string {
	id, _ := ReadIdentity(dir) // a directory that cannot be read gives no password
	return id.PasswordWarning(endpoints)
}

func (s *secrets) wantsTLS() bool { return s.roots != nil || s.certificate != nil }

func (s *secrets) tlsConfig(serverName string, protocols ...string) *tls.Config {
	conf := &tls.Config{
		ServerName: serverName, RootCAs: s.roots, NextProtos: protocols,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			// An empty certificate tells crypto/tls to send none.
			return cmp.Or(s.certificate, &tls.Certificate{}), nil
		},
	}
	if s.acceptAnyServer != nil {
		conf.InsecureSkipVerify = true
		conf.VerifyConnection = func(tls.ConnectionState) error {
			s.acceptAnyServer()
			return nil
		}
	}
	return conf
}

// credentialDir caches the secrets in a directory, and notices when the files change. It checks the
// files only when it is used, so an idle client does no I/O.
type credentialDir struct {
	path string

	mu        sync.Mutex
	valid     *secrets        // the last secrets that could be read, or nil
	checkDone context.Context // is canceled when the latest check of the files ends
	// checked is when the latest check began, and err is its error. failingSince is when the checks
	// began to fail.
	checked      time.Time
	err          error
	failingSince time.Time
}

// current returns the directory's secrets. It checks the files if the last check is older than
// rereadAfter, and returns the same pointer for as long as they stay the same. During a renewal the
// files can be invalid for a moment, as when the key is new and the certificate still old. So
// current returns the old secrets until the checks have failed for renewalGrace.
func (d *credentialDir) current() (*secrets, error) { return d.currentFrom(readSecrets) }

// secretsReader is the type of readSecrets.
type secretsReader func(dir string, old *secrets) (*secrets, error)

// currentFrom implements current, and reads the files with read.
func (d *credentialDir) currentFrom(read secretsReader) (*secrets, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	checkRunning := d.checkDone != nil && d.checkDone.Err() == nil
	switch {
	case d.valid != nil && checkRunning:
		d.awaitCheck()
	case d.valid == nil || time.Since(d.checked) >= rereadAfter:
		checkDone, done := context.WithCancel(context.Background())
		defer done()
		d.checkFiles(checkDone, read)
	}

	if d.err != nil && (d.valid == nil || d.checked.Sub(d.failingSince) >= renewalGrace) {
		return nil, &Error{Kind: Credentials, Err: d.err}
	}
	return d.valid, nil
}

// awaitCheck waits for another call's check of the files, but only briefly, because the disk may
// hang. The caller holds d.mu, which is released during the wait.
func (d *credentialDir) awaitCheck() {
	checkDone := d.checkDone
	timeout := rereadWait - time.Since(d.checked)
	d.mu.Unlock()
	defer d.mu.Lock()
	_ = syncutil.Sleep(checkDone, timeout)
}

// checkFiles reads the files, and stores the outcome in d. The caller holds d.mu, which is released
// during the reading. The caller cancels checkDone afterwards.
func (d *credentialDir) checkFiles(checkDone context.Context, read secretsReader) {
	d.checked, d.checkDone = time.Now(), checkDone
	s, err := d.readUnlocked(read)
	if err == nil && (d.valid == nil || d.valid.digest != s.digest) {
		d.valid = s
	}
	if err != nil && d.err == nil {
		d.failingSince = time.Now()
	}
	d.err = err
}

// readUnlocked releases d.mu while it calls read. It takes d.mu again even after a panic, because
// the caller's deferred Unlock would otherwise end the process, which no recover can prevent.
func (d *credentialDir) readUnlocked(read secretsReader) (*secrets, error) {
	old := d.valid
	d.mu.Unlock()
	defer d.mu.Lock()
	return read(d.path, old)
}

// credentialFiles has the path of each file of the credentials, or "" if that file does not exist.
type credentialFiles struct{ ca, cert, key, user, password, serverName string }

// findFiles finds the files of the credentials in dir, under any of their accepted names.
func findFiles(dir string) (f credentialFiles, _ error) {
	if !filepath.IsAbs(dir) {
		return f, fmt.Errorf("%.200q is not an absolute path: name a directory that exists at every node", dir)
	}
	prefix := filepath.Clean(dir) + "/"
	info, dirErr := os.Stat(dir)
	switch {
	case errors.Is(dirErr, fs.ErrNotExist):
		// A mounted Kubernetes Secret has no subdirectories. So if DIR does not exist, look beside
		// it for files such as DIR.ca.crt.
		prefix = filepath.Clean(dir) + "."
	case dirErr != nil:
		return f, refuseDirectory(dirErr, "")
	case !info.IsDir():
		return f, fmt.Errorf("%s is a file: name the directory that holds it", dir)
	}

	// firstExisting returns the path of the first of names that exists. If it may not look for one,
	// it sets denied, because leaving out a CA or a certificate would hide the real problem.
	var denied error
	firstExisting := func(names ...string) string {
		for _, name := range names {
			_, err := os.Stat(prefix + name)
			if err == nil {
				return prefix + name
			}
			if errors.Is(err, fs.ErrPermission) && denied == nil {
				denied = &fs.PathError{Op: "open", Path: visiblePart(prefix + name), Err: fs.ErrPermission}
			}
		}
		return ""
	}
	f = credentialFiles{
		ca:         firstExisting(caNames...),
		user:       firstExisting(userNames...),
		password:   firstExisting(passwordNames...),
		serverName: firstExisting(serverNames...),
	}
	if i := slices.IndexFunc(pairNames, func(pair [2]string) bool { return firstExisting(pair[0]) != "" }); i >= 0 {
		cert, key := pairNames[i][0], pairNames[i][1]
		f.cert, f.key = firstExisting(cert), firstExisting(key, strings.TrimSuffix(cert, ".pem")+".key")
		if f.key == "" && denied == nil {
			return f, fmt.Errorf("%s has %s, but not its key %s", dir, cert, key)
		}
	}

	if denied != nil {
		return f, denied
	}
	if f == (credentialFiles{}) && dirErr != nil {
		return f, refuseDirectory(dirErr, ", or else files such as "+prefix+"ca.crt")
	} else if f == (credentialFiles{}) {
		return f, fmt.Errorf("%s has none of the files ca.crt, client.crt and client.key, user and password", dir)
	}
	return f, nil
}

// visiblePart returns the longest part of an absolute path that is known to exist. If the path may
// not be accessed, that is the directory or the link which is in the way.
func visiblePart(path string) string {
	for path != filepath.Dir(path) {
		if _, err := os.Lstat(path); err == nil {
			break
		}
		path = filepath.Dir(path)
	}
	return path
}

// readSecrets reads a directory of credentials. If the files have not changed since old was read,
// it returns old. old may be nil.
func readSecrets(dir string, old *secrets) (*secrets, error) {
	s := &secrets{}
	if dir == "" {
		return s, nil
	}

	f, err := findFiles(dir)
	if err != nil {
		return nil, err
	}

	sum := sha256.New()
	for _, path := range []string{f.ca, f.cert, f.key, f.user, f.password, f.serverName} {
		data, err := readSmall(path)
		if err != nil {
			return nil, err
		}
		fmt.Fprintf(sum, "%d:%s", len(data), data)
	}

	s.digest = [sha256.Size]byte(sum.Sum(nil))
	if old != nil && old.digest == s.digest {
		return old, nil
	}
	if err := s.readTLS(f); err != nil {
		return nil, err
	}
	return s, s.readLogin(f)
}

// readSmall reads a regular file of at most maxFileBytes. It refuses any other, because opening a
// pipe could block forever. For the path "" it returns no content and no error.
func readSmall(path string) ([]byte, error) {
	if path == "" {
		return nil, nil
	}
	if info, err := os.Stat(path); err == nil && (!info.Mode().IsRegular() || info.Size() > maxFileBytes) {
		return nil, fmt.Errorf("%s is not a regular file of at most %d bytes", path, maxFileBytes)
	}
	return os.ReadFile(path)
}

// readTLS fills in the CAs, the client certificate and the server name from the files in f.
func (s *secrets) readTLS(f credentialFiles) (err error) {
	if f.ca != "" {
		data, err := readSmall(f.ca)
		if err != nil {
			return err
		}
		cas, _, err := pki.ParseAuthorities(data)
		if err != nil {
			return fmt.Errorf("%s: %w", f.ca, err)
		}
		s.roots = x509.NewCertPool()
		for _, ca := range cas {
			s.roots.AddCert(ca)
		}
	}

	if f.cert != "" {
		s.certificate, err = pki.LoadClientCertificate(f.cert, f.key)
		if err != nil {
			return err
		}
	}

	name, err := readLine(f.serverName)
	s.serverName = strings.ToLower(unquote(name))
	if name != "" && !hostName.MatchString(s.serverName) {
		return fmt.Errorf("%s must hold a host name, without a scheme or a port", f.serverName)
	}
	return err
}

// readLogin fills in the user and the password from the files in f. It refuses a password in a file
// that others can read.
func (s *secrets) readLogin(f credentialFiles) (err error) {
	s.user, err = readLine(f.user)
	if err != nil {
		return err
	}

	s.password, err = readLine(f.password)
	if err != nil {
		return err
	}

	// passwordPath is "" if there is no login.
	passwordPath := f.password
	s.user = unquote(s.user)
	if passwordPath == "" { // the user's file may hold USER:PASSWORD, as etcdctl takes it
		passwordPath = f.user
		s.user, s.password, _ = strings.Cut(s.user, ":")
	}
	if passwordPath == "" {
		return nil
	} else if s.user == "" || s.password == "" {
		return fmt.Errorf("%s needs both the files user and password, or neither", filepath.Dir(passwordPath))
	}

	info, err := os.Stat(passwordPath)
	if err != nil {
		return err
	}
	if err := fileutil.CheckSecret(info); err != nil {
		return fmt.Errorf("%s is readable by others (%w): run chmod 600 on it, or mount it with mode 0440",
			passwordPath, err)
	}
	return nil
}

// readLine returns the only line of a file, or "" if path is "". It keeps spaces and quotes, which
// a password may have. Its errors never include the file's content.
func readLine(path string) (string, error) {
	if path == "" {
		return "", nil
	}
	text, err := textutil.ReadFile(path, maxFileBytes)
	if err != nil {
		return "", fmt.Errorf("%s: %w", path, err)
	}
	text = strings.Trim(text, "\n")
	if text == "" || strings.Contains(text, "\n") || strings.ToValidUTF8(text, "") != text {
		return "", fmt.Errorf("%s must hold exactly one line of UTF-8 text", path)
	}
	return text, nil
}

func unquote(text string) string { return strings.Trim(text, " \t\"'“”‘’") }
