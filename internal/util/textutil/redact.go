package textutil

import (
	"regexp"
	"strings"
)

// Redacted stands in the place of what Redact removes.
const Redacted = "[redacted]"

// redactions are applied in order. Messages put what comes from users into quotes. Only the value
// of a panic and the place of damage in an imported file have no fixed form, so everything after
// them goes.
var redactions = []struct {
	// hint is part of every match. It lets most texts skip the regular expression.
	hint    string
	pattern *regexp.Regexp
	with    string
}{
	{"panic", regexp.MustCompile(`(?s)(\bpanic(?:ked)?(?: [^\n"]*?)??: (?:runtime error: [a-z ]+)?).*`), "${1}" + Redacted},
	{"damaged at", regexp.MustCompile(`(?s)(the file is damaged at ).*`), "${1}" + Redacted},
	{"-KEY-", regexp.MustCompile(`AGE-SECRET-KEY-\S*`), Redacted},
	{"-----BEGIN", regexp.MustCompile(`(?s)-----BEGIN.*`), Redacted},
	// a heading of the manual stays
	{`.md, "`, regexp.MustCompile(`(\(docs/[\w/-]+\.md, )"([\w ,'-]+)"\)`), "$1'$2')"},
	{`"`, regexp.MustCompile(`(?s)"(?:[^"\\]|\\.?)*(?:"|$)`), Redacted},
	{"@", regexp.MustCompile(`(\w+://)\S*@|[^\s/:]+:\S*@`), "${1}" + Redacted + "@"},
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
