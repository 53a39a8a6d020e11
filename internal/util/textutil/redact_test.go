package textutil

import "testing"

func TestRedact(t *testing.T) {
	for text, want := range map[string]string{
		`the key "a\"b" is gone`:                          `the key [redacted] is gone`,
		`the key "cut of`:                                 `the key [redacted]`,
		"a put panicked: key a: b\nmore":                  "a put panicked: [redacted]",
		"panic in the core of group 1: a: b":              "panic in the core of group 1: [redacted]",
		"panicked: runtime error: index out of range [7]": "panicked: runtime error: index out of range [redacted]",
		"get https://me:p@s/s@host/b?signature=x failed":  "get https://[redacted]@host/b?[redacted] failed",
		"me:secret@host:9000":                             "[redacted]@host:9000",
		"bad AGE-SECRET-KEY-1X or -----BEGIN KEY-----\nx": "bad [redacted] or [redacted]",
		"write /data/log: no space left on device":        "write /data/log: no space left on device",
	} {
		if got := Redact(text); got != want || Redact(got) != got {
			t.Errorf("%q: got %q and then %q, want %q", text, got, Redact(got), want)
		}
	}
}
