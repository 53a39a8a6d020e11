// Package escape keeps a terminal from interpreting untrusted text as control sequences. It applies
// the escaping of package textutil to the output of commands, table cells and shell words.
package escape

import (
	"io"
	"regexp"
	"strings"

	"flotilla/internal/util/textutil"
)

// Line escapes s, including its tabs and line feeds.
func Line(s string) string { return string(escaped([]byte(s), "")) }

// plainWord matches the words that need no quoting in a shell.
var plainWord = regexp.MustCompile(`^[\pL\pN_@%+=:,./-]+$`)

// Word is Line for a word of a command that the reader may paste into a POSIX shell. It quotes s if
// necessary.
func Word(s string) string {
	if plainWord.MatchString(s) {
		return s
	}
	return "'" + strings.ReplaceAll(Line(s), "'", `'\''`) + "'"
}

// Writer escapes what is written to To. A Write must not end inside a character.
type Writer struct {
	To io.Writer
	// Keep lists the control characters that are not escaped.
	Keep string
}

// Write escapes p, and writes the result with a single call of w.To.Write.
func (w Writer) Write(p []byte) (int, error) {
	if _, err := w.To.Write(escaped(p, w.Keep)); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Bypass returns a writer to the same destination as w that does not escape, for the program's own
// control sequences. That is w.To if w is a Writer, and otherwise w itself.
func Bypass(w io.Writer) io.Writer {
	if e, ok := w.(Writer); ok {
		return e.To
	}
	return w
}

func escaped(p []byte, keep string) []byte {
	return textutil.AppendEscaped(make([]byte, 0, len(p)), p, keep)
}
