package textutil

import (
	"fmt"
	"regexp"
	"strings"
)

// Command is a command line, or a part of one, that the reader may paste into a POSIX shell. Each
// element is one argument, without quotes. Keep a command in this form until it is printed: once
// its words are joined, nobody can tell a space in a path from one between two arguments.
type Command []string

// String returns the command line, with quotes where a word needs them.
func (c Command) String() string {
	words := make([]string, len(c))
	for i, word := range c {
		words[i] = ShellWord(word)
	}
	return strings.Join(words, " ")
}

// MarshalText makes a command one string in JSON.
func (c Command) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// plainWord matches the words that no shell expands. It excludes the brackets of an IPv6 address,
// which a shell takes for a pattern.
var plainWord = regexp.MustCompile(`^[\pL\pN_@%+=:,./-]+$`)

// ShellWord returns the text from which a POSIX shell makes the one argument s. It is for a single
// value in a sentence. The result has no character that AppendEscaped would change.
func ShellWord(s string) string {
	switch {
	case string(AppendEscaped(nil, []byte(s), "")) != s:
		return dollarQuoted(s)
	case plainWord.MatchString(s):
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}

// dollarQuoted returns s in the form $'...', the only one in which a shell reads escapes. They are
// octal, because those have a fixed length in every shell.
func dollarQuoted(s string) string {
	text := []byte("$'")
	for _, b := range []byte(s) {
		if b < ' ' || b > '~' || b == '\'' || b == '\\' {
			text = fmt.Appendf(text, `\%03o`, b)
		} else {
			text = append(text, b)
		}
	}
	return string(text) + "'"
}
