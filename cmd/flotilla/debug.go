package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/collect"
	"flotilla/internal/admin/bundle"
	"flotilla/internal/sys/fileutil"
)

func debugCommand(sh *shell) *cli.Command {
	return &cli.Command{
		Name: "debug", Usage: "collect what a bug report needs",
		Subcommands: []*cli.Command{{
			Name: "bundle", ArgsUsage: "[FILE]",
			Usage: "save status, settings, events, metrics and profiles of all nodes as a .tar.gz, without keys or secrets; - is standard output",
			Flags: flagsWithTimeout("10s", eachRequest,
				cmdline.Text("profile-time", "5s", "how long to record CPU time and lock contention, a `DURATION` up to 20s; 0 leaves them out"),
				cmdline.Toggle("force", "replace FILE if it is there")),
			Action: onFile(sh.debugBundle),
		}},
	}
}

func (sh *shell) debugBundle(ctx context.Context, s *cmdline.Settings) error {
	path, force, profile := collect.Name(time.Now())+".tar.gz", s.On("force"), s.Duration("profile-time", 0, bundle.MaxProfile)
	if len(s.Args) > 0 {
		path = s.Args[0]
	}
	if path == "-" && sh.terminal {
		s.Refuse("standard output is a terminal: name a FILE, or use a pipe")
	}
	return withEndpoints(ctx, sh, s, func(_ context.Context, c connection, cfg client.Config) error {
		write := func(w io.Writer) (collect.Manifest, error) {
			p := sh.progress()
			p.Waits("the nodes record their profiles")
			m, err := collect.Bundle(c.base, w, collect.Options{
				Endpoints: cfg.Endpoints, TLS: cfg.TLS, Timeout: c.timeout, Profile: profile, Program: versionInfo().Version,
			})
			p.End()
			for _, gap := range m.Missing {
				sh.warn([]string{"the bundle lacks " + gap.What + ": " + gap.Why})
			}
			return m, err
		}
		if path == "-" {
			_, err := write(sh.binary())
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
		said := fmt.Sprintf("saved %s to %s", counted(len(m.Files), "file"), path)
		return sh.doneAs(c.mode, said, map[string]any{"file": path, "files": len(m.Files), "missing": m.Missing})
	})
}

// flagsDocument returns the flags of a node for its debug bundle. level is the only one that changes while the node runs.
func flagsDocument(all []cmdline.Setting, level slog.Leveler) func() any {
	return func() any {
		flags := map[string]any{}
		for _, x := range all {
			if x.Name == "log-level" {
				x.Value = strings.ToLower(level.Level().String())
			} else if strings.Contains(x.Name, "token") && x.Value != "" { // someone may have put the token in place of its path
				x.Value = "[redacted]"
			}
			flags[x.Name] = map[string]any{"value": x.Value, "from": x.Origin}
		}
		return flags
	}
}
