package shell

import (
	"context"
	"io"
	"os"
	"os/signal"
	"sync"
	"syscall"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/logpipe"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/server"

	"github.com/urfave/cli/v2"
)

// Shell is the process's surroundings as the commands see them.
type Shell struct {
	In io.Reader
	// Out and Err escape control characters, because keys, names and reasons come from outside.
	Out, Err io.Writer
	// Terminal is set if Out is a terminal. Results are tables then, and JSON otherwise.
	Terminal bool
	// Width returns the present width of that terminal in columns. If it is nil or returns 0, the
	// width is unknown, and tables keep all their columns.
	Width func() int
	// ErrTerminal is set if Err is a terminal.
	ErrTerminal bool
	// Interactive is set if a person can be prompted: In and Err are both terminals.
	Interactive bool
	// Version describes this build.
	Version server.Version
	// queues are the writers that Queue has returned. A long-running command puts them in front of
	// Out and Err, so that its output never blocks.
	queues []*logpipe.Writer
	// warned has the warnings that WarnOnce has printed, as its keys.
	warned sync.Map
	// afterAnswer is the function of CheckAfterAnswers, or nil.
	afterAnswer func() error
}

// Progress returns a reporter of progress. It writes to stderr, because stdout has the result.
// Control characters are escaped, except carriage returns and newlines.
func (sh *Shell) Progress() *progress.Progress {
	return progress.New(escape.Writer{To: escape.Bypass(sh.Err), Keep: "\r\n"}, sh.ErrTerminal)
}

// Binary returns stdout without the escaping of control characters, for bytes that must arrive
// unchanged. It does not escape even if stdout is a terminal, because a script that runs under ssh
// -t or docker -t has a terminal too.
func (sh *Shell) Binary() io.Writer { return escape.Bypass(sh.Out) }

// UntilSignal returns a context that SIGINT and SIGTERM end.
func UntilSignal(ctx context.Context) (context.Context, context.CancelFunc) {
	return signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
}

// Action adapts the function of a command to urfave/cli.
func (sh *Shell) Action(run func(context.Context, *Shell, *cmdline.Settings) error) cli.ActionFunc {
	return cmdline.Action(sh.Bind(run))
}

// Bind returns a function that calls run with sh as its Shell. A command uses it in place of Action
// if it wants to wrap that function before passing it to cmdline.Action.
func (sh *Shell) Bind(
	run func(context.Context, *Shell, *cmdline.Settings) error,
) func(context.Context, *cmdline.Settings) error {
	return func(ctx context.Context, s *cmdline.Settings) error { return run(ctx, sh, s) }
}
