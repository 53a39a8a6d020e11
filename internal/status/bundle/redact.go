package bundle

import (
	"bytes"
	"encoding/json"
	"regexp"
	"strings"
)

const redacted = "[redacted]"

// redactions are applied in order. Messages put what comes from users into quotes. Only the value
// of a panic and the place of damage in an imported file have no fixed form, so everything after
// them goes.
var redactions = []struct {
	// hint is part of every match. It lets most texts skip the regular expression.
	hint    string
	pattern *regexp.Regexp
	with    string
}{
	{"panic", regexp.MustCompile(`(?s)(\bpanic(?:ked)?(?: [^\n"]*?)??: (?:runtime error: [a-z ]+)?).*`), "${1}" + redacted},
	{"damaged at", regexp.MustCompile(`(?s)(the file is damaged at ).*`), "${1}" + redacted},
	{"-KEY-", regexp.MustCompile(`AGE-SECRET-KEY-\S*`), redacted},
	{"-----BEGIN", regexp.MustCompile(`(?s)-----BEGIN.*`), redacted},
	// a heading of the manual stays
	{`.md, "`, regexp.MustCompile(`(\(docs/[\w/-]+\.md, )"([\w ,'-]+)"\)`), "$1'$2')"},
	{`"`, regexp.MustCompile(`(?s)"(?:[^"\\]|\\.?)*(?:"|$)`), redacted},
	{"@", regexp.MustCompile(`(\w+://)\S*@|[^\s/:]+:\S*@`), "${1}" + redacted + "@"},
	{"://", regexp.MustCompile(`(://[^\s?]*\?)\S+`), "${1}" + redacted},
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

// RedactedJSON encodes v with every string redacted, so that a field which is added to the status
// later is covered too.
func RedactedJSON(v any) ([]byte, error) {
	rest, err := json.Marshal(v)
	out := make([]byte, 0, len(rest)+1)
	for err == nil {
		start := bytes.IndexByte(rest, '"')
		if start < 0 {
			return append(append(out, rest...), '\n'), nil
		}

		end := start + 1
		for ; rest[end] != '"'; end++ {
			if rest[end] == '\\' {
				end++
			}
		}

		literal := rest[start : end+1]
		if bytes.ContainsAny(literal, ` :\-`) { // most are names of fields
			var text string
			err = json.Unmarshal(literal, &text)
			if err == nil {
				literal, err = json.Marshal(Redact(text))
			}
		}
		out = append(append(out, rest[:start]...), literal...)
		rest = rest[end+1:]
	}
	return nil, err
}
