package app

import (
	"context"
	_ "embed"
	"io"
	"log"
	// gives --debug the standard index page; this program never serves http.DefaultServeMux
	_ "net/http/pprof"
	"os"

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

	"github.com/urfave/cli/v2"
	"golang.org/x/term"
)

// Main runs the command line of this process, and returns its exit code. version is what the
// program reports as its own.
func Main(version string) int {
	// A command's stderr is for its own error, so discard what libraries log. A node redirects
	// those lines to its own log.
	log.SetOutput(io.Discard)
	return run(os.Args, &shell.Shell{
		In:          os.Stdin,
		Out:         escape.Writer{To: os.Stdout, Keep: "\n\t"},
		Err:         escape.Writer{To: os.Stderr, Keep: "\n\t"},
		Terminal:    isTerminal(os.Stdout),
		ErrTerminal: isTerminal(os.Stderr),
		Interactive: isTerminal(os.Stdin) && isTerminal(os.Stderr),
		Version:     versionInfo(version),
	})
}

func isTerminal(f *os.File) bool { return term.IsTerminal(int(f.Fd())) }

// run executes one command line and returns the exit code.
func run(args []string, sh *shell.Shell) int {
	defer sh.Flush()
	call, err := cmdline.Run(context.Background(), newApp(sh), args)
	if err == nil {
		return exit.OK
	}
	e := withoutRefusalPrefix(exit.Classify(err), err)
	printError(e, sh.Err, errorsAsJSON(call, err, sh))
	return e.Code
}

// manFrame is the manual page without its commands.
//
//go:embed man.roff
var manFrame string

func newApp(sh *shell.Shell) *cli.App {
	app := &cli.App{
		Name:   "flotilla",
		Usage:  "A consensus service: many Raft groups over QUIC, each an etcd if you like.",
		Writer: sh.Out, ErrWriter: sh.Err,
		HideVersion: true, HideHelpCommand: true,
		ExitErrHandler: func(*cli.Context, error) {}, // run prints and returns the code
		Commands: []*cli.Command{
			serve.Command(sh), serve.DevCommand(sh),
			data.EtcdCommand(sh), keyspace.Command(sh), cluster.ApplyCommand(sh), data.KVCommand(sh),
			cluster.StatusCommand(sh), explainCommand(sh), serve.HealthCommand(sh), cluster.GroupCommand(sh),
			cluster.MemberCommand(sh), cluster.Command(sh), bench.Command(sh),
			cert.Command(sh), backup.OfflineCommand(sh), backup.SnapshotCommand(sh), backup.Command(sh),
			serve.ConfigCommand(sh), cluster.DebugCommand(sh), cluster.KubernetesCommand(sh), versionCommand(sh),
			cmdline.CompletionCommand(), cmdline.CandidatesCommand(), cmdline.ManCommand(manFrame),
		},
	}
	cmdline.SetExamples(app, examples)
	cmdline.SetLayout(app, layout)
	return app
}
