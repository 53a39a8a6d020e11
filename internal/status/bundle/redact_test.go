package bundle

import (
	"errors"
	"log/slog"
	"slices"
	"testing"
)

func TestRedact(t *testing.T) {
	for text, want := range map[string]string{
		`the key "a\"b" is gone`:                                   `the key [redacted] is gone`,
		`the key "cut of`:                                          `the key [redacted]`,
		"a put panicked: key a: b\nmore":                           "a put panicked: [redacted]",
		"panic in the core of group 1: a: b":                       "panic in the core of group 1: [redacted]",
		"panicked: runtime error: index out of range [7]":          "panicked: runtime error: index out of range [redacted]",
		"get https://me:p@s/s@host/b?signature=x failed":           "get https://[redacted]@host/b?[redacted] failed",
		"me:secret@host:9000":                                      "[redacted]@host:9000",
		"bad AGE-SECRET-KEY-1X or -----BEGIN KEY-----\nx":          "bad [redacted] or [redacted]",
		`see (docs/reference/recovery.md, "Replicas that differ")`: `see (docs/reference/recovery.md, 'Replicas that differ')`,
		"write /data/log: no space left on device":                 "write /data/log: no space left on device",
	} {
		if got := Redact(text); got != want || Redact(got) != got {
			t.Errorf("%q: got %q and then %q, want %q", text, got, Redact(got), want)
		}
	}
}

func TestRecorderKeepsErrorsThroughAFloodAndNoUnknownText(t *testing.T) {
	var r Recorder
	log := r.Tee(slog.New(slog.DiscardHandler)).With("node", 1)
	log.Error(
		"first",
		"range",
		"key",
		slog.Group("g", "bytes", []byte("key")),
		"error",
		errors.New(`no "key"`),
		"stack",
		"(*T).f({0x6b6579})\n\tf.go:1",
	)
	const flood = 10_000
	for range flood {
		log.Info("election")
	}

	want := []string{
		"node=1", "range=[redacted]", "g.bytes=[redacted]", "error=no [redacted]", "stack=(*T).f(...)\n\tf.go:1",
	}
	lines := r.Lines()
	if len(lines) > flood/2 ||
		!slices.ContainsFunc(lines, func(l Line) bool { return slices.Equal(l.Attributes, want) }) {
		t.Errorf("%d lines, the first of them %q", len(lines), lines[0].Attributes)
	}
}
