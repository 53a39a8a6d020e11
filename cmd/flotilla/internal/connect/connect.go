package connect

import (
	"cmp"
	"context"
	"errors"
	"time"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
	"flotilla/server/survey"

	"github.com/urfave/cli/v2"
)

// Flags are common to the commands that talk to a cluster.
func Flags(more ...cli.Flag) []cli.Flag {
	return FlagsWithTimeoutHelp("how long to try, a `DURATION`", more...)
}

// FlagsWithTimeoutHelp is Flags with a different help text for --timeout.
func FlagsWithTimeoutHelp(timeout string, more ...cli.Flag) []cli.Flag {
	return FlagsWithTimeout("5s", timeout, more...)
}

// FlagsWithTimeout is FlagsWithTimeoutHelp with a different default too.
func FlagsWithTimeout(defaultValue, timeout string, more ...cli.Flag) []cli.Flag {
	return append(more,
		cmdline.Text("endpoints", "", "UDP addresses of nodes, `h:p[,h:p]` (default: those of a running dev in this directory)"),
		cmdline.Text("tls-dir", "", "`DIR` with ca.crt, client.crt, client.key (default: that of a running dev)"),
		cmdline.Text("timeout", defaultValue, timeout),
		shell.OutputFlag(), cmdline.ConfigFlag(),
	)
}

// Connection is what a client command works with.
type Connection struct {
	*client.Client
	// Timeout is the time for one operation; the context handed to fn has it already.
	Timeout time.Duration
	// BaseCtx has no timeout. Only a signal ends it.
	BaseCtx context.Context
	// Mode is the output format, from --output.
	Mode string
}

// WithClient connects, runs fn within the timeout, and closes.
func WithClient(
	ctx context.Context,
	sh *shell.Shell,
	s *cmdline.Settings,
	fn func(context.Context, Connection) error,
) error {
	return WithEndpoints(ctx, sh, s, func(ctx context.Context, c Connection, cfg client.Config) (err error) {
		c.Client, err = client.Dial(ctx, cfg)
		if err != nil {
			return err
		}
		defer func() { _ = c.Close() }() // A failed Close does not affect the result.
		return fn(ctx, c)
	})
}

// OperationContext returns a context with the whole timeout, for one of several operations of a
// command.
func (c Connection) OperationContext() (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(c.BaseCtx, c.Timeout, protocol.NoAnswer(c.Timeout))
}

// WithEndpoints runs fn within the timeout, with a connection that has no client yet. Earlier
// errors in the settings are reported first. SIGINT and SIGTERM end the context.
func WithEndpoints(
	ctx context.Context,
	sh *shell.Shell,
	s *cmdline.Settings,
	fn func(context.Context, Connection, client.Config) error,
) error {
	c := Connection{Mode: shell.ReadOutput(s, sh), Timeout: s.Duration("timeout", time.Millisecond, time.Hour)}
	endpoints := s.Addresses("endpoints")
	dir := s.Text("tls-dir")
	if err := s.Err(); err != nil {
		return err
	}

	endpoints, dir, err := findCluster(endpoints, dir)
	if err != nil {
		return err
	}

	credentials, err := pki.LoadClient(dir, "")
	if err != nil {
		return err
	}

	ctx, stop := shell.UntilSignal(ctx)
	defer stop()
	c.BaseCtx = ctx
	timed, cancel := c.OperationContext()
	defer cancel()
	tls := pki.NewSource(credentials).DialNode(pki.ClientProtocol, wire.NoNode)
	return exit.OrInterrupted(ctx, fn(timed, c, client.Config{Endpoints: endpoints, TLS: tls}))
}

// ErrNoCluster says that neither the flags nor a running dev name a cluster.
var ErrNoCluster = cmdline.Usagef(
	"give --endpoints h:p and --tls-dir DIR, or run this where flotilla dev runs; on a node, 'flotilla health' needs neither",
)("no cluster to talk to")

// findCluster takes missing endpoints and a missing TLS directory from a dev running in the working
// directory.
func findCluster(endpoints []string, dir string) ([]string, string, error) {
	if len(endpoints) > 0 && dir != "" {
		return endpoints, dir, nil
	}
	dev, found, err := ReadDevFile()
	switch {
	case err != nil:
		return nil, "", err
	case !found && len(endpoints) == 0:
		return nil, "", ErrNoCluster
	case !found:
		usage := cmdline.Usagef("give --tls-dir DIR with ca.crt, client.crt, client.key")
		return nil, "", usage("no certificate to show")
	}
	if len(endpoints) == 0 {
		endpoints = dev.Endpoints
	}
	return endpoints, cmp.Or(dir, dev.TLSDir), nil
}

// PerRequestTimeoutHelp describes --timeout for the commands whose number of requests grows with
// the cluster.
const PerRequestTimeoutHelp = "how long to try for each request, a `DURATION`"

const (
	// MaxParallel bounds the creations or deletions under way. Concurrent ones share the commits of
	// the catalog.
	MaxParallel = 32
	// TransferTimeoutHelp describes --timeout for the commands that move files.
	TransferTimeoutHelp = "how long to try to reach the cluster, a `DURATION`; after that, the command fails if no data arrives for 30s"
)

// ForcedDeletionHelp describes --unsafe-force of the commands that delete.
const ForcedDeletionHelp = "delete even if the group has no quorum: replicas that run but are cut off may go on taking writes, which are lost"

// ConfirmAndRun is Shell.ConfirmAndRun for an operation on the cluster, which gets the whole
// timeout however long the prompt has taken.
func (c Connection) ConfirmAndRun(sh *shell.Shell, l shell.Loss, do func(context.Context) error) error {
	return sh.ConfirmAndRun(c.BaseCtx, l, func() error {
		ctx, cancel := c.OperationContext()
		defer cancel()
		return do(ctx)
	})
}

// UnconfirmedHint is the next step if some nodes have not confirmed a change.
const UnconfirmedHint = "a node that runs and is cut off may still let the clients in: stop it, or reconnect it and run `flotilla cluster confirm`"

// WarnUnconfirmed is called after a change that takes access away. It names the nodes that may not
// know of the change. The change is committed either way, so the exit code is not affected.
func (c Connection) WarnUnconfirmed(sh *shell.Shell) {
	ctx, cancel := c.OperationContext()
	defer cancel()
	switch r, err := ops.Confirm.Call(ctx, c, ops.None{}); {
	case errors.Is(err, client.ErrUsage):
		// The nodes are older than 0.4. They stop automatically when they are cut off.
	case err != nil:
		sh.PrintNotes([]string{
			"warning: no node has confirmed this (" + escape.Line(err.Error()) + "): run `flotilla cluster confirm`",
		})
	case len(r.Unconfirmed) > 0:
		sh.PrintNotes([]string{
			"warning: not confirmed by " + survey.Names("node", r.Unconfirmed) + "; " + UnconfirmedHint,
		})
	}
}
