package connect

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"time"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/survey"
	"flotilla/quictransport/pki"

	"github.com/urfave/cli/v2"
)

// Flags returns the given flags, followed by those that every command needs to talk to a cluster.
// Such a command declares its flags with Flags, and does its work inside WithClient.
func Flags(more ...cli.Flag) []cli.Flag {
	return FlagsWithTimeoutHelp("how long to try, a `DURATION`", more...)
}

// FlagsWithTimeoutHelp is like Flags, but takes the help text of --timeout.
func FlagsWithTimeoutHelp(help string, more ...cli.Flag) []cli.Flag {
	return FlagsWithTimeout("5s", help, more...)
}

// FlagsWithTimeout is like Flags, but takes the default value and the help text of --timeout.
func FlagsWithTimeout(defaultValue, help string, more ...cli.Flag) []cli.Flag {
	return append(more,
		cmdline.Text("endpoints", "", "UDP addresses of nodes, `h:p[,h:p]` (default: the addresses of a running dev in this directory)"),
		cmdline.Text("tls-dir", "", "`DIR` with ca.crt, client.crt, client.key (default: the certificates of a running dev)"),
		cmdline.Text("timeout", defaultValue, help),
		shell.OutputFlag(), cmdline.ConfigFlag(),
	)
}

// minLeaderWait is how long a request without a timeout waits for a group that has no leader,
// unless --timeout is longer. It allows for several elections, also with a raised election timeout.
const minLeaderWait = 10 * time.Second

// Connection is a client of the cluster, together with the command's common settings.
type Connection struct {
	*client.Client
	// Timeout is the time allowed for one operation, from --timeout. The context that WithClient
	// passes to its callback already has this timeout.
	Timeout time.Duration
	// BaseCtx is the command's context without the timeout. SIGINT and SIGTERM cancel it. A request
	// in it may take any time, but waits only for the timeout if its group has no leader.
	BaseCtx context.Context
	// Mode is the output format, from --output.
	Mode string
	// Certificate is the one that the client shows.
	Certificate *tls.Certificate
	// authorities are the CAs in the client's ca.crt.
	authorities []*x509.Certificate
}

// WithClient loads the client certificate, connects to the cluster, calls fn, and closes the
// connection. Connecting and fn share one timeout.
//
// It finds the cluster through --endpoints and --tls-dir. If either is missing, it takes the value
// from the file that a running "flotilla dev", the local cluster for development, has written to
// the working directory.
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

// OperationContext returns a context whose timeout starts afresh. A command that performs several
// operations uses one such context for each.
func (c Connection) OperationContext() (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(c.BaseCtx, c.Timeout, protocol.NoAnswer(c.Timeout))
}

// PerRequest is an ops.Sender that gives each request the whole --timeout.
type PerRequest struct{ Connection }

// Command ignores the caller's context, and makes a new one for the request.
func (p PerRequest) Command(_ context.Context, name string, request []byte) ([]byte, error) {
	ctx, cancel := p.OperationContext()
	defer cancel()
	return p.Client.Command(ctx, name, request)
}

// WithEndpoints is like WithClient, but does not connect. fn gets a Connection whose Client is nil,
// and the configuration with which to dial. If the command has recorded errors in s while it read
// its flags, WithEndpoints returns those and does not call fn. SIGINT and SIGTERM end the context.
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

	source, err := pki.OpenClient(dir, "")
	if err != nil {
		return err
	}
	WarnOfExpiry(sh, source.Current(), dir)

	ctx, stop := shell.UntilSignal(ctx)
	defer stop()
	c.BaseCtx = ops.WithLeaderWait(ctx, max(c.Timeout, minLeaderWait))
	timed, cancel := c.OperationContext()
	defer cancel()
	c.Certificate = &source.Current().Certificate
	c.authorities = source.Current().CAs
	conf := FollowRenewals(source, pki.ClientProtocol)
	return exit.OrInterrupted(ctx, fn(timed, c, client.Config{Endpoints: endpoints, TLS: conf}))
}

// ErrNoCluster says that no endpoints were given, and that no "flotilla dev" runs in the working
// directory. The first string is the hint for the user, and the second is the message.
var ErrNoCluster = cmdline.Usagef(
	"give --endpoints h:p and --tls-dir DIR, or run this where flotilla dev runs; on a node, 'flotilla health' needs neither",
)("no cluster to talk to")

// findCluster returns the endpoints and the TLS directory to use. It takes those that are missing
// from a "flotilla dev" that runs in the working directory.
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
	// MaxParallel is the number of creations or deletions that a command begins concurrently.
	// Running them concurrently is faster, because the catalog commits them together.
	MaxParallel = 32
	// TransferTimeoutHelp describes --timeout for the commands that move files.
	TransferTimeoutHelp = "how long to try to reach the cluster, a `DURATION`; after that, the command fails if no data arrives for 30s"
)

// ForcedDeletionHelp describes --unsafe-force of the commands that delete.
const ForcedDeletionHelp = "delete even if the group has no quorum: replicas that run but are cut off may keep accepting writes, which are lost"

// ConfirmAndRun lets the user confirm the loss l, as Shell.ConfirmAndRun does, and then calls do.
// The timeout starts only after the prompt, so the time that the user takes to answer does
// not count.
func (c Connection) ConfirmAndRun(sh *shell.Shell, l shell.Loss, do func(context.Context) error) error {
	return sh.ConfirmAndRun(c.BaseCtx, l, func() error {
		ctx, cancel := c.OperationContext()
		defer cancel()
		return do(ctx)
	})
}

// UnconfirmedHint tells the user what to do if some nodes have not confirmed a change that takes
// access away.
const UnconfirmedHint = "a node that runs and is cut off may still let the clients in: stop it, or reconnect it and run `flotilla cluster confirm`"

// WarnUnconfirmed is called after a change that takes access away. It asks all nodes to confirm
// that they have the change, and prints a warning that names those which have not. The change is
// committed either way, so the exit code is not affected.
func (c Connection) WarnUnconfirmed(sh *shell.Shell) {
	ctx, cancel := c.OperationContext()
	defer cancel()
	switch r, err := ops.Confirm.Call(ctx, c, ops.None{}); {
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
