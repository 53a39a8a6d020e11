package textutil

import (
	"regexp"
	"strings"
)

// Redacted stands in the place of what Redact removes.
const Redacted = "[redacted]"

// redactions are applied in order. Our messages put text from users into quotes, so quoted text is
// removed. The value of a panic and the place of damage in an imported file have no fixed form, so
// the whole rest of such a message is removed.
var redactions = []struct {
	// hint is part of every match. It lets most texts skip the regular expression.
	hint    string
	pattern *regexp.Regexp
	with    string
}{
	// Remove the value of a panic. The words of a runtime error, such as "index out of range", are
	// kept.
	{"panic", regexp.MustCompile(`(?s)(\bpanic(?:ked)?(?: [^\n"]*?)??: (?:runtime error: [a-z ]+)?).*`), "${1}" + Redacted},
	{"damaged at", regexp.MustCompile(`(?s)(the file is damaged at ).*`), "${1}" + Redacted},
	// Remove a private key of the encryption tool age, and everything from the start of a PEM block
	// on.
	{"-KEY-", regexp.MustCompile(`AGE-SECRET-KEY-\S*`), Redacted},
	{"-----BEGIN", regexp.MustCompile(`(?s)-----BEGIN.*`), Redacted},
	// Remove text in double quotes, up to the end of the message if the closing quote is missing.
	{`"`, regexp.MustCompile(`(?s)"(?:[^"\\]|\\.?)*(?:"|$)`), Redacted},
	// A user and password, with or without a URL's scheme.
	{"@", regexp.MustCompile(`(\w+://)\S*@|[^\s/:]+:\S*@`), "${1}" + Redacted + "@"},
	// The query of a URL.
	{"://", regexp.MustCompile(`(://[^\s?]*\?)\S+`), "${1}" + Redacted},
}

// Redact returns a message without the parts that may be keys, values or credentials.
func Redact(text string) string {
	for _, r := range redactions {
		if strings.Contains(text, r.hint) {
			text = r.pattern.ReplaceAllString(text, r.with)
		}
	}
	return text
}
