package main

import (
	"context"
	_ "embed"
	"io"
	"log"
	_ "net/http/pprof" // gives --debug the standard index page; this program never serves http.DefaultServeMux
	"os"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/logpipe"
	"flotilla/cmd/flotilla/internal/progress"

	"github.com/urfave/cli/v2"
	"golang.org/x/term"
)

func main() {
	log.SetOutput(io.Discard) // stderr of a command is for its error; a node sends the lines of libraries to its log
	os.Exit(run(os.Args, &shell{
		in: os.Stdin, out: escape.Writer{To: os.Stdout, Keep: "\n\t"}, err: escape.Writer{To: os.Stderr, Keep: "\n\t"},
		terminal: isTerminal(os.Stdout), live: isTerminal(os.Stderr), attended: isTerminal(os.Stdin) && isTerminal(os.Stderr),
	}))
}

// shell is the process's surroundings as the commands see them.
type shell struct {
	in io.Reader
	// out and err escape control characters, because keys, names and reasons come from outside.
	out, err io.Writer
	// terminal is set if out is a terminal. Results are tables then, and JSON otherwise.
	terminal bool
	// live is set if err is a terminal.
	live bool
	// attended is set if a person can be prompted: in and err are both terminals.
	attended bool
	// queues are those that a long-running command has put in front of out and err.
	queues []*logpipe.Writer
}

// progress returns a reporter on stderr, because stdout has the result.
func (sh *shell) progress() *progress.Progress {
	return progress.New(escape.Writer{To: escape.Bypass(sh.err), Keep: "\r\n"}, sh.live)
}

// binary returns stdout for bytes that must arrive unchanged. That includes a terminal, which scripts get from ssh -t and docker -t.
func (sh *shell) binary() io.Writer { return escape.Bypass(sh.out) }

func isTerminal(f *os.File) bool { return term.IsTerminal(int(f.Fd())) }

// run executes one command line and returns the exit code.
func run(args []string, sh *shell) int {
	defer func() {
		for _, q := range sh.queues {
			q.Flush()
		}
	}()
	call, err := cmdline.Run(context.Background(), newApp(sh), args)
	if err == nil {
		return exitOK
	}
	e := classify(err).plainly(err)
	e.print(sh.err, errorsAsJSON(call, err, sh))
	return e.code
}

// manFrame is the manual page without its commands.
//
//go:embed man.roff
var manFrame string

func newApp(sh *shell) *cli.App {
	app := &cli.App{
		Name:  "flotilla",
		Usage: "many etcd-compatible keyspaces on one cluster, each a Raft group of its own",
		UsageText: `flotilla COMMAND [flags] [arguments]

Start here:  flotilla dev    a whole cluster in this terminal
Then:        flotilla etcd put greeting hello, in another terminal
Examples:    flotilla COMMAND --help
Short forms: flotilla put, get, del, scan stand for flotilla kv ...`,
		Writer: sh.out, ErrWriter: sh.err,
		HideVersion: true, HideHelpCommand: true,
		ExitErrHandler: func(*cli.Context, error) {}, // run prints and returns the code
		Commands: []*cli.Command{
			serveCommand(sh), devCommand(sh),
			etcdCommand(sh), keyspaceCommand(sh), applyCommand(sh), kvCommand(sh),
			statusCommand(sh), explainCommand(sh), healthCommand(sh), groupCommand(sh), memberCommand(sh), clusterCommand(sh), benchCommand(sh),
			certCommand(sh), offlineCommand(sh), snapshotCommand(sh), backupCommand(sh),
			configCommand(sh), debugCommand(sh), kubernetesCommand(sh), versionCommand(sh),
			cmdline.CompletionCommand(), cmdline.CandidatesCommand(), cmdline.ManCommand(manFrame),
		},
	}
	cmdline.SetExamples(app, examples)
	return app
}
