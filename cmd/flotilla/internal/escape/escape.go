// Package escape keeps text from outside from being taken for commands by a terminal.
// Control characters and marks that reorder text become \uXXXX, which means
// the same inside a JSON string. Bytes that are not UTF-8 become \xXX.
package escape

import (
	"fmt"
	"io"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Line escapes s, including its tabs and line feeds.
func Line(s string) string { return string(escaped([]byte(s), "")) }

// plainWord matches the words in which no shell finds a meaning.
var plainWord = regexp.MustCompile(`^[\pL\pN_@%+=:,./-]+$`)

// Word is Line for a word of a command that the reader may paste into a POSIX shell. It quotes s if necessary.
func Word(s string) string {
	if plainWord.MatchString(s) {
		return s
	}
	return "'" + strings.ReplaceAll(Line(s), "'", `'\''`) + "'"
}

// Writer escapes what is written to To. A Write must not end inside a character.
type Writer struct {
	To io.Writer
	// Keep lists the control characters that pass.
	Keep string
}

// Write writes p with one call of To.
func (w Writer) Write(p []byte) (int, error) {
	if _, err := w.To.Write(escaped(p, w.Keep)); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Bypass returns the writer under w if w is a Writer, and else w.
func Bypass(w io.Writer) io.Writer {
	if e, ok := w.(Writer); ok {
		return e.To
	}
	return w
}

func escaped(p []byte, keep string) []byte {
	out := make([]byte, 0, len(p))
	for len(p) > 0 {
		r, size := utf8.DecodeRune(p)
		switch {
		case ' ' <= r && r <= '~':
			out = append(out, p[0])
		case r == utf8.RuneError && size == 1:
			out = fmt.Appendf(out, `\x%02x`, p[0])
		case unicode.In(r, unicode.Cc, unicode.Bidi_Control) && !strings.ContainsRune(keep, r):
			out = fmt.Appendf(out, `\u%04x`, r)
		default:
			out = append(out, p[:size]...)
		}
		p = p[size:]
	}
	return out
}
