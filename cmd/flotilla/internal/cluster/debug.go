package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/collect"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/phrase"
	"flotilla/server/bundle"

	"github.com/urfave/cli/v2"
)

// DebugCommand returns "flotilla debug".
func DebugCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name: "debug", Usage: "collect what a bug report needs",
		Subcommands: []*cli.Command{{
			Name: "bundle", ArgsUsage: "[FILE]",
			Usage: "save a support bundle as a .tar.gz; it has status, settings, events, metrics and profiles of all nodes, " +
				"and no keys or secrets; - is standard output",
			Flags: connect.FlagsWithTimeout("10s", connect.PerRequestTimeoutHelp,
				cmdline.Text("profile-time", "5s", "how long to record CPU time and lock contention, a `DURATION` up to 20s; 0 leaves them out"),
				cmdline.Toggle("force", "overwrite FILE if it exists")),
			Action: shell.FileAction(sh.Bind(debugBundle)),
		}},
	}
}

// debugBundle carries out "flotilla debug bundle". It collects diagnostic files from all nodes into
// one archive, and writes that to the file that the argument names, or to standard output for "-".
// A file appears under its name only once it is complete. If something cannot be collected, such as
// the files of a node that is down, the command only warns.
func debugBundle(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	path := collect.Name(time.Now()) + ".tar.gz"
	force := s.On("force")
	profile := s.Duration("profile-time", 0, bundle.MaxProfile)
	if len(s.Args) > 0 {
		path = s.Args[0]
	}
	if path == "-" && sh.Terminal {
		s.Refuse("standard output is a terminal: name a FILE, or use a pipe")
	}

	return connect.WithEndpoints(ctx, sh, s, func(_ context.Context, c connect.Connection, cfg client.Config) error {
		write := func(w io.Writer) (collect.Manifest, error) {
			p := sh.Progress()
			p.Waiting("the nodes record their profiles")
			// BaseCtx has no timeout. The flag --timeout (c.Timeout) applies to each single
			// request.
			m, err := collect.Bundle(c.BaseCtx, w, collect.Options{
				Endpoints: cfg.Endpoints,
				TLS:       cfg.TLS,
				Timeout:   c.Timeout,
				Profile:   profile,
				Program:   sh.Version.Version,
			})
			p.End()
			for _, gap := range m.Missing {
				sh.Warn([]string{"the bundle lacks " + gap.What + ": " + gap.Why})
			}
			return m, err
		}
		if path == "-" {
			_, err := write(sh.Binary())
			return err
		}

		f, err := fileutil.CreatePending(path, force)
		if err != nil {
			return err
		}

		m, err := write(f)
		if err != nil {
			return errors.Join(err, f.Abort())
		}
		if err := f.Commit(); err != nil {
			return err
		}

		message := fmt.Sprintf("saved %s to %s", phrase.Plural(len(m.Files), "file"), path)
		return sh.ShowDone(c.Mode, message, map[string]any{
			"file":    path,
			"files":   len(m.Files),
			"missing": m.Missing,
		})
	})
}
