package bundle

import (
	"errors"
	"log/slog"
	"slices"
	"testing"
)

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
