package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"unicode"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/textutil"
	"flotilla/quictransport/pki"
)

const (
	maxTokenBytes     = 4 << 10
	maxTokenFileBytes = 4 * maxTokenBytes // room for UTF-16 and blank lines
)

// readSecret returns the trimmed text of a file that others cannot read. what and flag name it in errors.
func readSecret(what, flag, file string) (string, error) {
	text, err := textutil.ReadFile(file, maxTokenFileBytes)
	var info os.FileInfo
	if err == nil {
		info, err = os.Stat(file)
	}
	if err != nil {
		return "", fail(exitAuth, fmt.Errorf("%s %s: %w", what, file, err), "check "+flag)
	}
	if err := fileutil.CheckSecret(info); err != nil {
		return "", fail(exitAuth, fmt.Errorf("%s %s: %w lets others read it", what, file, err), "run chmod 600 on it")
	}
	return strings.TrimSpace(text), nil
}

// httpTokenFile is what cert token writes.
const httpTokenFile = "http.token"

// certToken makes a token where there is no shell to do it, as in the image. It also shows a forgotten one.
func (sh *shell) certToken(_ context.Context, s *cmdline.Settings) error {
	dir, mode := readRequired(s, "out"), readOutput(s, sh)
	if err := s.Err(); err != nil {
		return err
	}
	path := filepath.Join(dir, httpTokenFile)
	if !exists(path) {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return err
		}
		if err := fileutil.WriteAtomicMode(path, []byte(rand.Text()+"\n"), 0o600); err != nil {
			return err
		}
	}
	token, err := readHTTPToken(path)
	if err != nil {
		return err
	}
	keepPrivate(sh.out)
	return sh.show(mode, string(token), map[string]string{"token": string(token), "file": path})
}

// checkToken refuses a token that no client would send.
func checkToken(token string) error {
	switch {
	case token == "" || len(token) > maxTokenBytes:
		return fmt.Errorf("the token has %d bytes, 1 to %d wanted", len(token), maxTokenBytes)
	case strings.Contains(token, "\n"):
		return errors.New("the file has several lines, but must hold the token alone")
	}
	for at, r := range token {
		if unicode.In(r, unicode.Cc, unicode.Cf) && r != '\t' {
			return fmt.Errorf("the token has the invisible character %U at byte %d", r, at+1)
		}
	}
	return nil
}

// readHTTPToken returns the bearer token in file, or nil if file is "".
func readHTTPToken(file string) ([]byte, error) {
	if file == "" {
		return nil, nil
	}
	token, err := readSecret("HTTP token", "--http-token-file", file)
	if err != nil {
		return nil, err
	}
	if err := checkToken(token); err != nil {
		return nil, fail(exitAuth, fmt.Errorf("HTTP token %s: %w", file, err), "write a random token into it: openssl rand -hex 32")
	}
	return []byte(token), nil
}

// readJoinToken reads what "member token" prints, in either format.
func readJoinToken(file string) (string, error) {
	token, err := readSecret("join token", "--join-token-file", file)
	if err != nil {
		return "", err
	}
	if strings.HasPrefix(token, "{") {
		var printed struct{ Token string }
		if err := json.Unmarshal([]byte(token), &printed); err != nil {
			return "", fmt.Errorf("join token %s: not the JSON of 'member token': %w", file, err)
		}
		token = printed.Token
	}
	if err := checkToken(token); err != nil {
		return "", fmt.Errorf("join token %s: %w", file, err)
	}
	_, err = pki.ParseJoinToken(token)
	return token, err
}

// keepPrivate gives w mode 0600 if it is an empty file, as the shell makes one for "> FILE".
func keepPrivate(w io.Writer) {
	if f, ok := escape.Bypass(w).(*os.File); ok {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() && info.Size() == 0 {
			_ = f.Chmod(0o600) // if it fails, readSecret names the mode
		}
	}
}
