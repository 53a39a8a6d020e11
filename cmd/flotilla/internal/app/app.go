package app

import (
	"context"
	_ "embed"
	"io"
	"log"
	// gives --debug the standard index page; this program never serves http.DefaultServeMux
	_ "net/http/pprof"
	"os"

	"flotilla/cmd/flotilla/internal/aside"
	"flotilla/cmd/flotilla/internal/backup"
	"flotilla/cmd/flotilla/internal/bench"
	"flotilla/cmd/flotilla/internal/cert"
	"flotilla/cmd/flotilla/internal/cluster"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/data"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/keyspace"
	"flotilla/cmd/flotilla/internal/serve"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"

	"github.com/urfave/cli/v2"
	"golang.org/x/term"
)

// Main runs the command line of this process, and returns its exit code. version is the release
// number that the program reports.
//
// All commands do their input and output through one shell.Shell. Its writers escape every control
// character except newline and tab, so that text from a cluster cannot control the terminal.
func Main(version string) int {
	// Libraries write to the standard logger, which would clutter a command's stderr. Discard those
	// lines. A command that runs a node later redirects them to the node's log.
	log.SetOutput(io.Discard)
	return run(os.Args, &shell.Shell{
		In:          os.Stdin,
		Out:         escape.Writer{To: os.Stdout, Keep: "\n\t"},
		Err:         escape.Writer{To: os.Stderr, Keep: "\n\t"},
		Terminal:    isTerminal(os.Stdout),
		Width:       func() int { return terminalWidth(os.Stdout) },
		ErrTerminal: isTerminal(os.Stderr),
		Interactive: isTerminal(os.Stdin) && isTerminal(os.Stderr),
		Version:     versionInfo(version),
	})
}

func isTerminal(f *os.File) bool { return term.IsTerminal(int(f.Fd())) }

// terminalWidth returns the number of columns of the terminal f, or 0 if that is unknown.
func terminalWidth(f *os.File) int {
	width, _, err := term.GetSize(int(f.Fd()))
	if err != nil {
		return 0
	}
	return width
}

// run executes one command line, prints its error if it fails, and returns the exit code.
func run(args []string, sh *shell.Shell) int {
	defer sh.Flush()
	ctx, changes := ops.TrackChanges(context.Background())
	call, err := cmdline.Run(ctx, newApp(sh), args)
	if err == nil {
		return exit.OK
	}
	// Classify chooses the exit code, and a hint on what to do next. A refusal by a node begins
	// with "group N: code: ", which most commands leave out.
	e := exit.Classify(err)
	if changes.Made() {
		e = exit.AfterChange(e)
	}
	e = withoutRefusalPrefix(e)
	printError(e, sh.Err, errorsAsJSON(call, err, sh))
	return e.Code
}

// manDescription is the part of the manual page that is not generated from the commands.
//
//go:embed man.md
var manDescription string

// newApp returns the tree of all commands, with the examples and the grouping that the help shows.
func newApp(sh *shell.Shell) *cli.App {
	app := &cli.App{
		Name:   "flotilla",
		Usage:  "A consensus service: many Raft groups over QUIC, each an etcd if you like.",
		Writer: sh.Out, ErrWriter: sh.Err,
		HideVersion: true, HideHelpCommand: true,
		// leave errors to run; the default handler would exit
		ExitErrHandler: func(*cli.Context, error) {},
		Commands: []*cli.Command{
			serve.Command(sh), serve.DevCommand(sh),
			data.EtcdCommand(sh), keyspace.Command(sh), cluster.ApplyCommand(sh), data.KVCommand(sh),
			cluster.StatusCommand(sh), explainCommand(sh), serve.HealthCommand(sh), cluster.GroupCommand(sh),
			cluster.MemberCommand(sh), cluster.Command(sh), bench.Command(sh),
			cert.Command(sh), backup.OfflineCommand(sh), backup.SnapshotCommand(sh), backup.Command(sh),
			aside.Command(sh),
			serve.ConfigCommand(sh), cluster.DebugCommand(sh), cluster.KubernetesCommand(sh), versionCommand(sh),
			cmdline.CompletionCommand(), cmdline.CandidatesCommand(), cmdline.ManCommand(manDescription),
		},
	}
	cmdline.SetExamples(app, examples)
	cmdline.SetLayout(app, layout)
	return app
}
