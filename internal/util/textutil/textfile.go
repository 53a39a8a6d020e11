package textutil

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ReadFile returns the text at path, which may be a pipe. It converts UTF-16 to UTF-8, drops a
// byte-order mark, and turns CRLF and CR into LF. More than limit bytes are an error.
func ReadFile(path string, limit int) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	return ReadAll(f, limit)
}

// ReadAll is ReadFile for a file that is open.
func ReadAll(f io.Reader, limit int) (string, error) {
	raw, err := io.ReadAll(io.LimitReader(f, int64(limit)+1))
	if err != nil {
		return "", err
	}
	if len(raw) > limit {
		return "", fmt.Errorf("it has more than %d bytes", limit)
	}

	text, _, err := transform.String(unicode.BOMOverride(transform.Nop), string(raw))
	if err != nil {
		return "", err
	}
	if strings.Contains(text, "\x00") {
		return "", errors.New("it has NUL bytes, like UTF-32 or UTF-16 without a byte-order mark: save it as UTF-8")
	}
	text = strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(strings.TrimLeft(text, "\ufeff"))
	// A file that was appended to another brings its byte-order mark to the start of a line.
	return strings.ReplaceAll(text, "\n\ufeff", "\n"), nil
}
