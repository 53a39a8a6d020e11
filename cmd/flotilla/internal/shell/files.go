package shell

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"time"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/progress"

	"github.com/urfave/cli/v2"
)

// FileAction is cmdline.Action for commands on a backup file, whose errors have their own hints.
func FileAction(fn func(context.Context, *cmdline.Settings) error) cli.ActionFunc {
	return cmdline.Action(func(ctx context.Context, s *cmdline.Settings) error {
		return exit.ClassifyFileError(fn(ctx, s))
	})
}

// ProgressWriter reports the bytes written to it.
type ProgressWriter struct {
	Progress    *progress.Progress
	Verb        string
	Done, Total int64
	Next        string // what to show as being waited for after the last byte, if anything
}

// Write implements io.Writer.
func (m *ProgressWriter) Write(b []byte) (int, error) {
	m.Done += int64(len(b))
	m.Progress.Transferred(m.Verb, m.Done, m.Total)
	if m.Done == m.Total && m.Next != "" {
		m.Progress.Waiting(m.Next)
	}
	return len(b), nil
}

// SizeOf returns the size of f, or 0 if that is unknown.
func SizeOf(f *os.File) int64 {
	if info, err := f.Stat(); err == nil {
		return info.Size()
	}
	return 0
}

// Interruptible returns a reader of r that fails when ctx ends, even if r is a pipe that has
// stalled.
func Interruptible(ctx context.Context, r io.Reader) io.Reader {
	from, to := io.Pipe()
	context.AfterFunc(ctx, func() { to.CloseWithError(ctx.Err()) })
	go func() { // This goroutine may block until the process exits.
		// The wrapper hides the WriteTo of a file, which would cut it into small pieces.
		_, err := io.CopyBuffer(to, struct{ io.Reader }{r}, make([]byte, protocol.MaxPieceBytes))
		to.CloseWithError(err)
	}()
	return from
}

// Exists reports whether the path made of parts can be found.
func Exists(parts ...string) bool {
	_, err := os.Lstat(filepath.Join(parts...))
	return err == nil
}

// LockTimeout is how long an offline command waits for the lock on a data directory.
const LockTimeout = 200 * time.Millisecond
