package shell

import (
	"io"
	"log/slog"

	"flotilla/cmd/flotilla/internal/logpipe"
)

// Queue returns a writer to w that never blocks. The process flushes it before it ends. dropped,
// which may be nil, is told how many lines were lost because w did not take them.
func (sh *Shell) Queue(w io.Writer, dropped func(lines int)) *logpipe.Writer {
	q := logpipe.New(w, dropped)
	sh.queues = append(sh.queues, q)
	return q
}

// QueuedLogger returns a logger on stderr that never waits for its reader, and a function that
// reports whether the reader has stalled. It also routes sh.Err through the queue, so that printing
// the final error cannot keep a failed node from exiting.
func (sh *Shell) QueuedLogger(format string, level slog.Leveler) (log *slog.Logger, stalled func() bool) {
	q := sh.Queue(sh.Err, func(lines int) {
		log.Error("lines of this log were dropped, because it was not read", "lines", lines)
	})
	sh.Err = q
	return NewLogger(q, format, level), q.Stalled
}

// NewLogger returns a logger that writes JSON to w if format is "json", and text otherwise.
func NewLogger(w io.Writer, format string, level slog.Leveler) *slog.Logger {
	opts := &slog.HandlerOptions{Level: level}
	if format == "json" {
		return slog.New(slog.NewJSONHandler(w, opts))
	}
	return slog.New(slog.NewTextHandler(w, opts))
}

// Flush writes out what is left in the queues. The process calls it before it ends.
func (sh *Shell) Flush() {
	for _, q := range sh.queues {
		q.Flush()
	}
}
