// Package escape keeps a terminal from interpreting untrusted text as control sequences. It applies
// the escaping of package textutil to the output of commands, and to table cells.
package escape

import (
	"fmt"
	"io"
	"unicode/utf8"

	"flotilla/internal/util/textutil"
)

// Line escapes s, including its tabs and line feeds.
func Line(s string) string { return string(escaped([]byte(s), "")) }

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

// Bytes formats b for a terminal. It returns b unchanged if b is UTF-8 that needs no escapes,
// in whatever language. Otherwise it returns b as a quoted Go string.
func Bytes(b []byte) string {
	q := fmt.Sprintf("%q", b)
	if utf8.Valid(b) && q == `"`+string(b)+`"` {
		return string(b)
	}
	return q
}
