package shell

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"syscall"
	"unicode"

	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/textutil"
)

const (
	maxTokenBytes     = 4 << 10
	maxTokenFileBytes = 4 * maxTokenBytes // enough for UTF-16 and blank lines
)

// ReadSecret returns the text of a file, without surrounding white space. It fails if other users
// can read the file. For error messages, what describes the secret, and flag is the flag that has
// named the file.
func ReadSecret(what, flag, file string) (string, error) {
	text, err := textutil.ReadFile(file, maxTokenFileBytes)
	var info os.FileInfo
	if err == nil {
		info, err = os.Stat(file)
	}
	if err != nil {
		return "", exit.New(exit.Auth, fmt.Errorf("%s %s: %w", what, file, err), "check "+flag)
	}
	if err := fileutil.CheckSecret(info); err != nil {
		return "", exit.New(
			exit.Auth,
			fmt.Errorf("%s %s: %w lets others read it", what, file, err),
			"run chmod 600 on it",
		)
	}
	return strings.TrimSpace(text), nil
}

// CheckToken returns an error if token is empty, too long, or has characters that no client
// would send.
func CheckToken(token string) error {
	switch {
	case token == "" || len(token) > maxTokenBytes:
		return fmt.Errorf("the token has %d bytes, 1 to %d wanted", len(token), maxTokenBytes)
	case strings.Contains(token, "\n"):
		return errors.New("the file has several lines, but must hold the token alone")
	case strings.Contains(token, "\uFFFD"):
		return errors.New("the token has U+FFFD, which stands for a damaged character")
	}
	for at, r := range token {
		if unicode.In(r, unicode.Cc, unicode.Cf) && r != '\t' {
			return fmt.Errorf("the token has the invisible character %U at byte %d", r, at+1)
		}
	}
	return nil
}

// ReadHTTPToken returns the bearer token in file, or nil if file is "".
func ReadHTTPToken(file string) ([]byte, error) {
	if file == "" {
		return nil, nil
	}
	token, err := ReadSecret("HTTP token", "--http-token-file", file)
	if err != nil {
		return nil, err
	}
	if err := CheckToken(token); err != nil {
		return nil, exit.New(
			exit.Auth,
			fmt.Errorf("HTTP token %s: %w", file, err),
			"write a random token into it: openssl rand -hex 32",
		)
	}
	return []byte(token), nil
}

// KeepPrivate makes w readable only by its owner, if it is an empty file. Call it before writing a
// secret to the standard output, which the user may have redirected with "> FILE".
func KeepPrivate(w io.Writer) {
	// Bypass removes the wrapper that escapes control characters.
	if f, ok := escape.Bypass(w).(*os.File); ok {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() && info.Size() == 0 {
			_ = f.Chmod(0o600) // If this fails, ReadSecret later reports the mode.
		}
	}
}

// ReadOwnFile returns the text of a file, and fails unless it belongs to the user with the given
// id. It is for a file that decides where a command sends its data and whom it trusts. In a shared
// directory, anybody could have left such a file. The owner is checked on the open file, so the
// file cannot be swapped meanwhile.
func ReadOwnFile(path string, user int) (string, error) {
	// Use O_NONBLOCK, so that somebody's named pipe cannot block the command.
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return "", err
	}
	defer f.Close()
	// Check the owner of the file, and that of a symlink which leads to it.
	lstat := func() (fs.FileInfo, error) { return os.Lstat(path) }
	for _, stat := range []func() (fs.FileInfo, error){f.Stat, lstat} {
		info, err := stat()
		if err != nil {
			return "", err
		}
		if owner, ok := info.Sys().(*syscall.Stat_t); ok && int(owner.Uid) != user {
			return "", fmt.Errorf("it belongs to user %d, not to you, so it is not trusted", owner.Uid)
		}
	}
	return textutil.ReadAll(f, maxOwnFileBytes)
}

const maxOwnFileBytes = 64 << 10
